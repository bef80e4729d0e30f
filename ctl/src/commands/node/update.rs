//! `swarmctl node update`

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::drain::Until;
use ctl_client::error::Error;
use ctl_client::flags::membership::{AvailabilityFlag, RoleFlag};
use ctl_client::flags::parse::key_value;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::node_spec;
use ctl_client::objections::Overrule;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::DrainNodeRequest;
use types::NodeSpec;
use types::change_plan::{Objection, ObjectionKind};
use types::node::NodeVolume;
use types::service::labels::STOP_ANYWAY;
use types::volume::is_old_copy_name;

use super::drain;

/// Update a node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node update --availability drain n2      Reschedule its tasks
  swarmctl node update --availability drain --wait n2     Return when its tasks run elsewhere
  swarmctl node update --availability drain --plan n2     Show which services would stay down
  swarmctl node update --availability drain --move-volumes n2     Move its databases too
  swarmctl node update --label-add zone=a --label-add ssd n2
  swarmctl node update --role manager n2")]
// The plan of a node hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub(crate) struct Update {
    /// Node ID, hostname or unique ID prefix
    node: String,
    /// Availability of the node
    #[arg(long, value_enum, ignore_case = true)]
    availability: Option<AvailabilityFlag>,
    /// Wait until a drained node has no tasks, and their replacements are healthy
    #[arg(long)]
    wait: bool,
    /// Move the volumes of services to other nodes before the drain
    #[arg(long)]
    move_volumes: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
    /// Role of the node
    #[arg(long, value_enum, ignore_case = true)]
    role: Option<RoleFlag>,
    /// Add or update a node label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label_add: Vec<(String, String)>,
    /// Remove a node label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    overrule: Overrule,
}

impl Update {
    pub(crate) async fn run(mut self, host: &Host) -> Result<(), Error> {
        // `--timeout` implies `--wait`.
        self.wait |= self.timeout.is_set();
        let is_drain = self.availability == Some(AvailabilityFlag::Drain);
        if self.move_volumes && !is_drain {
            let problem = "--move-volumes needs --availability drain";
            return Err(Error::Usage(problem.to_owned()));
        }
        let changes_labels = !self.label_add.is_empty() || !self.label_rm.is_empty();
        if self.availability.is_none() && self.role.is_none() && !changes_labels {
            let problem = "nothing to change: see 'swarmctl node update --help'";
            return Err(Error::Usage(problem.to_owned()));
        }
        let connection = host.connect().await?;
        if self.wait && !is_drain {
            let problem = "--wait needs --availability drain";
            return Err(Error::Usage(problem.to_owned()));
        }
        let apply = |spec: &mut NodeSpec| self.apply(spec);
        let plan = node_spec::plan_moving(&connection, &self.node, self.move_volumes, apply).await;
        if self.plan.plan {
            return self.plan.print(&plan?);
        }
        // The plan only describes the change, which reports its own errors.
        let plan = plan.unwrap_or_default();
        let stop_anyway = self.overrule.stop_anyway
            || self.label_add.iter().any(|(key, value)| key == STOP_ANYWAY && value != "false");
        let mut warnings = plan.warnings_and_risks();
        for Objection { kind, reason, .. } in plan.objections {
            match kind {
                ObjectionKind::Migration if is_drain => {
                    output::note(format!("The drain waits while {reason}."));
                }
                ObjectionKind::MemberDown if !stop_anyway => {}
                _ => warnings.push(reason),
            }
        }
        if is_drain {
            return Box::pin(self.drain(&connection, stop_anyway, warnings)).await;
        }
        node_spec::change_stopping(&connection, &self.node, stop_anyway, apply).await?;
        if self.availability.is_some() {
            node_spec::cancel_drain(&connection, &self.node).await?;
        }
        output::line(&self.node)?;
        output::warnings(&warnings);
        Ok(())
    }

    /// The labels and the role only change once the node is drained, so that they stop no task earlier.
    async fn drain(
        &self,
        connection: &Connection,
        stop_anyway: bool,
        mut warnings: Vec<String>,
    ) -> Result<(), Error> {
        let key = &self.node;
        let apply = |spec: &mut NodeSpec| self.apply(spec);
        let changes_more =
            self.role.is_some() || !self.label_add.is_empty() || !self.label_rm.is_empty();
        if changes_more {
            // Planning validates the change, so that an invalid one begins no drain.
            node_spec::plan(connection, key, apply).await?;
        }
        let move_volumes = self.move_volumes;
        let request =
            DrainNodeRequest { key: key.clone(), move_volumes, stop_anyway, ..Default::default() };
        let skipped = drain::begin(connection, request).await?;
        let progress_command = format!("node inspect {key}");
        let drained = drain::wait(connection, key, Until::Drained, skipped);
        let moved = self.timeout.limit(drained, &progress_command).await?;
        let node = node_spec::read(connection, key).await?;
        if move_volumes {
            let volumes = node.description.unwrap_or_default().volumes;
            warnings.extend(volumes_warning(key, &volumes, &moved));
        }
        if changes_more {
            node_spec::change_stopping(connection, key, stop_anyway, apply).await?;
        }
        output::line(key)?;
        output::warnings(&warnings);
        if self.wait {
            let shown = node.drain.map_or(0, |drain| drain.moves.len());
            let done = drain::wait(connection, key, Until::Done, shown);
            self.timeout.limit(done, &format!("node ps {key}")).await?;
        }
        Ok(())
    }

    fn apply(&self, spec: &mut NodeSpec) -> Result<(), Error> {
        if let Some(availability) = self.availability {
            spec.availability = availability.into();
        }
        if let Some(role) = self.role {
            spec.role = role.into();
        }
        for key in &self.label_rm {
            if spec.labels.remove(key).is_none() {
                return Err(Error::Failed(format!("key {key:?} doesn't exist in node's labels")));
            }
        }
        spec.labels.extend(self.label_add.iter().cloned());
        Ok(())
    }
}

/// A warning about the volumes whose data only this node has. The node reports its volumes with a
/// delay, so `volumes` can still contain those in `moved`. Old copies that a move has left under
/// another name do not count.
fn volumes_warning(node: &str, volumes: &[NodeVolume], moved: &BTreeSet<String>) -> Option<String> {
    let staying = volumes.iter().filter(|volume| {
        !volume.is_shared && !is_old_copy_name(&volume.name) && !moved.contains(&volume.name)
    });
    let names: Vec<&str> = staying.map(|volume| volume.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "these volumes stay on node {node}: {}; before you remove it, save them with `swarmctl \
             volume move` or `swarmctl volume export`",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use types::node::Availability;
    use types::{Labels, NodeRole};

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        update: Update,
    }

    /// The result of the flags for a spec with the label `zone=a`.
    fn update(flags: &[&str]) -> Result<NodeSpec, String> {
        let line = CommandLine::try_parse_from(["update"].iter().chain(flags).chain(&["n1"]))
            .map_err(|error| error.to_string())?;
        let mut spec = NodeSpec {
            labels: Labels::from([("zone".to_owned(), "a".to_owned())]),
            ..NodeSpec::default()
        };
        line.update.apply(&mut spec).map(|()| spec).map_err(|error| error.to_string())
    }

    #[test]
    fn warning_names_the_volumes_that_only_the_node_has() {
        let old_copy = types::volume::old_copy_name("db", 7);
        let names = ["db", old_copy.as_str(), "nfs", "cache", "unused"];
        let volumes = names.map(|name| NodeVolume {
            name: name.to_owned(),
            is_shared: name == "nfs",
            ..NodeVolume::default()
        });
        let moved = BTreeSet::from(["db".to_owned()]);
        let warning = volumes_warning("n2", &volumes, &moved).unwrap();
        assert!(warning.contains("on node n2: cache, unused;"), "{warning}");
        assert_eq!(volumes_warning("n2", &volumes[..3], &moved), None);
    }

    #[test]
    fn flags_update_the_spec() {
        let spec = update(&["--availability", "DRAIN", "--role", "manager"]).unwrap();
        assert_eq!((spec.availability, spec.role), (Availability::Drain, NodeRole::Manager));
        let result = update(&["--label-rm", "zone", "--label-add", "zone=b", "--label-add", "ssd"]);
        let labels = result.unwrap().labels;
        assert_eq!((labels["zone"].as_str(), labels["ssd"].as_str()), ("b", ""));
        assert_eq!(
            update(&["--label-rm", "nope"]).unwrap_err(),
            "key \"nope\" doesn't exist in node's labels"
        );
        assert!(update(&["--availability", "gone"]).unwrap_err().contains("possible values"));
    }
}
