//! `swarmctl node reboot`: asks the leader to [drain and reboot](types::drain) one node after the
//! other, and waits for each. Without this command, the leader ends the present reboot, and begins no
//! further one.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::drain::{self, Until};
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::{node_spec, output};
use futures::future::join_all;
use proto::control::DrainNodeRequest;
use proto::convert::NodeView;
use proto::maintenance::{GetStatusResponse, Installation};
use tonic::Code;
use types::change_plan::{Objection, ObjectionKind};
use types::drain::Drain;
use types::node::Availability;
use types::{ChangePlan, Node, NodeId};

use crate::health::{begin_with_managers, sort_for_upgrade, wait_for_managers};
use crate::progress::{Line, Progress};
use crate::swarm::{Swarm, retry};

/// Drain and reboot nodes, one at a time
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node reboot n2
  swarmctl node reboot --all --if-required     Only those whose updates need a reboot

A node that does not return stops the command. If you interrupt it, the swarm completes the present
reboot. Repeat the command for the other nodes.")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub struct Reboot {
    /// Node ID, hostname or unique ID prefix
    #[arg(value_name = "NODE", required_unless_present = "all", conflicts_with = "all")]
    nodes: Vec<String>,
    /// Select all nodes
    #[arg(long)]
    all: bool,
    /// Only reboot nodes with /run/reboot-required, or with an updated kernel
    #[arg(long)]
    if_required: bool,
    /// Time limit for each step: for tasks to move, for the reboot, and for services to recover
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = types::duration::parse)]
    step_timeout: Duration,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    objections: StopAnyway,
}

impl Reboot {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let swarm = Swarm::open(host).await?;
        if self.plan.plan {
            return Box::pin(self.print_plans(&swarm)).await;
        }
        // A command on a manager ends with the reboot of that machine.
        let mut own_node = None;
        if let Some(DaemonAddress::Socket(_)) = host.daemon()? {
            own_node = Some(
                swarm.call(async |connection| node_spec::read(connection, "self").await).await?.id,
            );
        }
        swarm.exclusively(self.reboot_all(&swarm, own_node)).await
    }

    async fn print_plans(&self, swarm: &Swarm) -> Result<(), Error> {
        let (mut selected, skipped) = self.select(swarm).await?;
        sort_for_upgrade(&mut selected, |view| view);
        if selected.is_empty() && skipped.is_empty() && self.plan.format.is_none() {
            output::line("No node needs a reboot.")?;
        }
        let connection = swarm.connection().await?;
        for NodeView { node, .. } in &selected {
            self.plan.print(&plan(&connection, node).await?)?;
        }
        Error::join(skipped)
    }

    async fn reboot_all(&self, swarm: &Swarm, own_node: Option<NodeId>) -> Result<(), Error> {
        let continued = self.continue_reboots(swarm, own_node).await?;
        if own_node.is_some_and(|own| continued.contains(&own)) {
            return Ok(());
        }
        begin_with_managers(swarm).await?;
        let (mut selected, skipped) = self.select(swarm).await?;
        selected.retain(|view| !continued.contains(&view.node.id));
        sort_for_upgrade(&mut selected, |view| view);
        selected.sort_by_key(|view| own_node == Some(view.node.id));
        if selected.is_empty() && skipped.is_empty() && continued.is_empty() {
            return Ok(output::line("No node needs a reboot.")?);
        }
        let connection = swarm.connection().await?;
        for NodeView { node, .. } in &selected {
            self.check(node, &plan(&connection, node).await?)?;
        }
        let progress = Progress::new(selected.iter().map(|view| view.node.hostname()));
        for (position, NodeView { node, .. }) in selected.iter().enumerate() {
            let reboot = async {
                wait_for_managers(swarm, None).await?;
                let status = retry(self.step_timeout, async || swarm.status(node.id).await).await?;
                self.request(swarm, node.id, status.boot_id).await?;
                wait(swarm, node, own_node, progress.line(position)).await
            };
            Box::pin(reboot).await.map_err(|error| error.about(&node.hostname()))?;
        }
        Error::join(skipped)
    }

    /// Waits for the reboots that earlier commands have left to the leader, and returns their nodes. That
    /// of this machine is only awaited if it has yet to go down.
    async fn continue_reboots(
        &self,
        swarm: &Swarm,
        own_node: Option<NodeId>,
    ) -> Result<BTreeSet<NodeId>, Error> {
        let mut views = swarm.nodes().await?;
        views.retain(|NodeView { node, .. }| {
            node.drain.as_ref().is_some_and(|drain| {
                let is_open = drain.boot_id.is_some() && !drain.phase.has_ended();
                is_open && (own_node != Some(node.id) || drain.awaits_boot())
            })
        });
        let progress = Progress::new(views.iter().map(|view| view.node.hostname()));
        for (position, NodeView { node, .. }) in views.iter().enumerate() {
            let reboot = async {
                let waiting = node.drain.as_ref().filter(|drain| drain.awaits_boot());
                if let Some(boot_id) = waiting.and_then(|drain| drain.boot_id.as_ref())
                    && self.objections.stop_anyway
                    && swarm.select(&self.nodes).await?.iter().any(|view| view.node.id == node.id)
                {
                    self.request(swarm, node.id, boot_id.to_string()).await?;
                }
                wait(swarm, node, own_node, progress.line(position)).await
            };
            Box::pin(reboot).await.map_err(|error| error.about(&node.hostname()))?;
        }
        Ok(views.iter().map(|view| view.node.id).collect())
    }

    /// Fails if the managers would refuse the reboot of a node, and otherwise names its interruptions.
    fn check(&self, node: &Node, plan: &ChangePlan) -> Result<(), Error> {
        let name = node.hostname();
        let stops_anyway = self.objections.stop_anyway;
        let majority = plan.objections.iter().find(|found| found.kind == ObjectionKind::Majority);
        if let Some(Objection { reason, .. }) = majority.filter(|_| !stops_anyway) {
            return Err(Error::Failed(format!(
                "no node was rebooted, because on {name}, {reason}: move one of them with `swarmctl \
                 volume move`, or add --stop-anyway"
            )));
        }
        let objections = plan.objections.iter();
        let ignored =
            objections.filter(|found| stops_anyway || found.kind == ObjectionKind::NoNode);
        for warning in ignored.map(|found| found.reason.clone()).chain(plan.warnings_and_risks()) {
            output::note(format_args!("warning: while {name} reboots: {warning}"));
        }
        Ok(())
    }

    /// Stores the reboot. The boot ID makes the repetition of the request harmless.
    async fn request(&self, swarm: &Swarm, node: NodeId, boot_id: String) -> Result<(), Error> {
        if boot_id.is_empty() {
            return Err(Error::Failed("its daemon cannot read the boot ID".to_owned()));
        }
        let request = DrainNodeRequest {
            key: node.to_string(),
            move_volumes: false,
            stop_anyway: self.objections.stop_anyway,
            boot_id,
            step_timeout: Some(self.step_timeout.as_nanos().try_into().unwrap_or(u64::MAX)),
        };
        // Only an outage is worth another attempt.
        let attempt = async |connection: &Connection| match connection
            .control()
            .drain_node(request.clone())
            .await
        {
            Err(status) if status.code() != Code::FailedPrecondition => Err(status.into()),
            answer => Ok(answer.map(drop).map_err(Error::from)),
        };
        swarm.persist(attempt).await?
    }

    /// Returns the nodes to reboot, and an error for each that is skipped.
    async fn select(&self, swarm: &Swarm) -> Result<(Vec<NodeView>, Vec<Error>), Error> {
        let views = swarm.select(&self.nodes).await?;
        let inspected = join_all(views.iter().map(|view| swarm.inspect(view))).await;
        let mut selected = vec![];
        let mut skipped = vec![];
        for (view, inspection) in views.into_iter().zip(inspected) {
            let reason = match inspection? {
                Ok(status) if self.if_required && status.reboot_reason.is_empty() => continue,
                Ok(status) => obstacle(swarm, &view.node, &status),
                Err(reason) => Some(reason),
            };
            match reason {
                Some(reason) => skipped
                    .push(Error::Failed(format!("{} was skipped: {reason}", view.node.hostname()))),
                None => selected.push(view),
            }
        }
        Ok((selected, skipped))
    }
}

fn obstacle(swarm: &Swarm, node: &Node, status: &GetStatusResponse) -> Option<&'static str> {
    if status.installation() == Installation::Other {
        Some("it was installed neither by install.sh nor as a package")
    } else if swarm.spec.autolock_managers && node.manager_status.is_some() {
        Some("with autolock, a manager stays locked after a reboot: reboot and unlock it yourself")
    } else {
        status.is_upgrading().then_some("its upgrade has not ended")
    }
}

async fn plan(connection: &Connection, node: &Node) -> Result<ChangePlan, Error> {
    let planned = node_spec::plan(connection, node.id.as_str(), |spec| {
        spec.availability = Availability::Drain;
        Ok(())
    });
    planned.await
}

/// Waits for the stored reboot of a node. A command on that machine ends before it goes down.
async fn wait(
    swarm: &Swarm,
    node: &Node,
    own_node: Option<NodeId>,
    line: Line<'_>,
) -> Result<(), Error> {
    let until = if own_node == Some(node.id) { Until::Rebooting } else { Until::Done };
    let key = node.id.as_str();
    let read = async || swarm.call(async |connection| drain::read(connection, key).await).await;
    let show = async |_: &Drain, progress: &str| {
        if !progress.is_empty() {
            line.show(progress);
        }
    };
    Box::pin(drain::wait(&node.hostname(), until, read, show)).await?;
    if until == Until::Done {
        line.show("rebooted");
    }
    Ok(())
}
