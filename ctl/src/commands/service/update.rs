//! `swarmctl service update`

use std::collections::BTreeSet;
use std::sync::Arc;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::edit::{edit_by_key, edit_list};
use ctl_client::flags::parse::mount::mount;
use ctl_client::flags::parse::network::attachment;
use ctl_client::flags::parse::port::ports;
use ctl_client::flags::parse::ulimit::ulimit;
use ctl_client::flags::parse::volume::volume;
use ctl_client::flags::parse::{env, key_value, placement_preference};
use ctl_client::objections::StopAnyway;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::GetNetworkRequest;
use types::constraint::Constraint;
use types::container_spec::{Capability, Mount, MountTarget, Ulimit, UlimitName};
use types::image::ImageName;
use types::network::{NetworkAttachmentSpec, NetworkTarget, PublishedPort};
use types::preference::Preference;
use types::route::Route;
use types::{Labels, ServiceSpec, TaskSpec, Text};

use super::devices::DeviceUpdateFlags;
use super::dns::DnsUpdateFlags;
use super::flags::SpecFlags;
use super::update_spec::{self, SpecUpdate};
use super::wait::{Operation, WaitFlags};
use crate::commands::content::reference::{Changes, Reference, reference, remove_references};
use crate::commands::registry::ImageFlags;

/// Update a service
#[derive(Args, Clone, Debug)]
#[command(
    mut_args(conflict_with_rollback),
    after_help = "Examples:
  swarmctl service update --image web:2 web
  swarmctl service update --replicas 5 --env-add LEVEL=debug web
  swarmctl service update --mount-rm /cache --mount-add type=tmpfs,target=/cache web
  swarmctl service update --force web           Restart all tasks
  swarmctl service update --image web:2 --plan web    Show what would change
  swarmctl service update --rollback web        Same as 'service rollback'

Flags that are not given do not change the service. Removals are applied before additions."
)]
pub(crate) struct Update {
    /// Name, ID or unique ID prefix
    service: String,
    #[command(flatten)]
    image_flags: ImageFlags,
    /// Service image
    #[arg(long)]
    image: Option<Text<ImageName>>,
    /// Service command arguments
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    args: Option<String>,
    /// Force an update even if no changes require it
    #[arg(long)]
    force: bool,
    /// Roll back to the previous specification
    #[arg(long)]
    rollback: bool,
    /// Add or update an environment variable
    #[arg(long, value_name = "NAME[=VALUE]")]
    env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    env_rm: Vec<String>,
    /// Add or update a service label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label_add: Vec<(String, String)>,
    /// Remove a service label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    container_label_add: Vec<(String, String)>,
    /// Remove a container label
    #[arg(long, value_name = "KEY")]
    container_label_rm: Vec<String>,
    /// Add or update a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_add: Vec<Constraint>,
    /// Remove a placement constraint
    #[arg(long, value_name = "CONSTRAINT")]
    constraint_rm: Vec<Constraint>,
    /// Add or update a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = placement_preference)]
    placement_pref_add: Vec<Preference>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = placement_preference)]
    placement_pref_rm: Vec<Preference>,
    /// Add or update a mount
    #[arg(long, value_name = "MOUNT", value_parser = mount)]
    mount_add: Vec<Mount>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<Text<MountTarget>>,
    /// Add or update a mount of a volume or a path of the node, such as db:/data
    #[arg(short, long, value_name = "[SOURCE:]TARGET[:OPTIONS]", value_parser = volume)]
    volume: Vec<Mount>,
    /// Add or update a network
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    network_add: Vec<NetworkAttachmentSpec>,
    /// Remove a network
    #[arg(long, value_name = "NETWORK")]
    network_rm: Vec<NetworkTarget>,
    /// Add a secret, or its newest version after --secret-rm; source=SECRET,env=NAME makes it a variable
    #[arg(long, value_name = "SECRET", value_parser = reference)]
    secret_add: Vec<Reference>,
    /// Remove a secret
    #[arg(long, value_name = "SECRET")]
    secret_rm: Vec<String>,
    /// Add a config, or its newest version after --config-rm
    #[arg(long, value_name = "CONFIG", value_parser = reference)]
    config_add: Vec<Reference>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    config_rm: Vec<String>,
    /// Add or update a published port
    #[arg(long, value_name = "PORT", value_parser = ports)]
    publish_add: Vec<Vec<PublishedPort>>,
    /// Remove a published port by its target port, such as 80 or 53/udp
    #[arg(long, value_name = "TARGET", value_parser = ports)]
    publish_rm: Vec<Vec<PublishedPort>>,
    /// Add or replace a route, such as shop.example.com/api,port=9000
    #[arg(long, value_name = "ROUTE")]
    route_add: Vec<Route>,
    /// Remove a route by its host and path
    #[arg(long, value_name = "HOST[/PATH]")]
    route_rm: Vec<String>,
    /// Add or update a supplementary group of the container user
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Remove a supplementary group of the container user
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Add or update a ulimit
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit)]
    ulimit_add: Vec<Ulimit>,
    /// Remove a ulimit
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<Text<UlimitName>>,
    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<Text<Capability>>,
    /// Drop a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<Text<Capability>>,
    #[command(flatten)]
    devices: DeviceUpdateFlags,
    #[command(flatten)]
    dns: DnsUpdateFlags,
    // The heading `None` prevents a group from inheriting the heading of the group before it.
    #[command(flatten, next_help_heading = None::<&str>)]
    spec: SpecFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    plan: PlanFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    wait: WaitFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    objections: StopAnyway,
}

/// Rejects changes together with `--rollback`, because they would have no effect.
fn conflict_with_rollback(flag: clap::Arg) -> clap::Arg {
    match flag.get_id().as_str() {
        "service" | "rollback" | "plan" | "format" | "detach" | "quiet" | "stop_anyway" => flag,
        _ => flag.conflicts_with("rollback"),
    }
}

impl Update {
    pub(crate) async fn run(mut self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        self.resolve_networks(&connection).await?;
        env::warn_unset(&self.env_add);
        let added = Changes::find(&connection, &self.secret_add, &self.config_add).await?;
        let apply_flags = |spec: &mut ServiceSpec| {
            // Removals come first, so that `-rm` and `-add` of a secret or config replace it.
            remove_references(spec, &self.secret_rm, &self.config_rm);
            added.apply(spec);
            self.apply(spec)
        };
        let (update, operation) = if self.rollback {
            (SpecUpdate::Previous, Operation::Rollback)
        } else {
            (SpecUpdate::Change(&apply_flags), Operation::Update)
        };
        if self.plan.plan {
            let planning = update_spec::plan(&connection, &self.service, &update, self.image_flags);
            let plan = Box::pin(planning).await?;
            return self.plan.print(&plan);
        }
        let service =
            update_spec::write(&connection, &self.service, &update, self.image_flags).await?;
        self.objections.apply(&connection, [service.id.as_str()]).await?;
        output::line(&self.service)?;
        self.wait.wait(&connection, &service, operation).await?;
        self.wait.print_saved_paths(&connection, &service, service.previous_spec.as_ref()).await;
        Ok(())
    }

    /// Replaces network names by IDs, as in stored specs. `host` and other predefined ones stay.
    async fn resolve_networks(&mut self, connection: &Connection) -> Result<(), Error> {
        let added = self.network_add.iter_mut().map(|network| &mut network.target);
        for target in self.network_rm.iter_mut().chain(added) {
            let key = target.to_string();
            let request = GetNetworkRequest { key: key.clone() };
            let view = connection.control().get_network(request).await?.network.unwrap_or_default();
            let stored = if view.predefined { key } else { view.network.unwrap_or_default().id };
            *target = stored.into();
        }
        Ok(())
    }

    /// Removals come before additions, so that `-rm` and `-add` of the same item replace it.
    fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        change_labels(&mut spec.labels, &self.label_rm, &self.label_add);
        super::settings::change_routes(spec, &self.route_rm, &self.route_add)?;
        let removed_ports = self.publish_rm.iter().flatten();
        change_ports(&mut spec.endpoint.ports, removed_ports, self.publish_add.iter().flatten());
        let task = Arc::make_mut(&mut spec.task);
        self.apply_to_task(task)?;
        let old_mode = spec.mode;
        self.spec.clone().apply(spec)?;
        // The mode contains the number of replicas, which the autoscaler may own.
        if spec.mode != old_mode {
            super::settings::check_scalable(spec)?;
        }
        Ok(())
    }

    fn apply_to_task(&self, task: &mut TaskSpec) -> Result<(), Error> {
        let placement = &mut task.placement;
        edit_list(&mut placement.constraints, &self.constraint_rm, &self.constraint_add);
        edit_list(&mut placement.preferences, &self.placement_pref_rm, &self.placement_pref_add);
        let networks = &mut task.networks;
        edit_by_key(networks, &self.network_rm, &self.network_add, |network| &network.target);
        // A changed counter makes the task spec differ, so that all tasks are replaced.
        task.force_update += u64::from(self.force);
        let container = &mut task.container;
        if let Some(image) = &self.image {
            container.image.clone_from(image);
        }
        if let Some(args) = &self.args {
            container.args = super::flags::split_command("args", args)?;
        }
        change_labels(&mut container.labels, &self.container_label_rm, &self.container_label_add);
        change_env(&mut container.env, &self.env_rm, &self.env_add)?;
        let added_mounts = [&self.mount_add[..], &self.volume[..]].concat();
        edit_by_key(&mut container.mounts, &self.mount_rm, &added_mounts, |mount| &mount.target);
        edit_by_key(&mut container.ulimits, &self.ulimit_rm, &self.ulimit_add, |limit| &limit.name);
        edit_list(&mut container.groups, &self.group_rm, &self.group_add);
        self.dns.apply(container);
        change_capabilities(
            &mut container.capability_add,
            &mut container.capability_drop,
            &self.cap_add,
            &self.cap_drop,
        );
        self.devices.apply(task);
        Ok(())
    }
}

/// Changes a spec like `service update` with these flags, which must not refer to other objects.
pub(crate) fn apply_flags(flags: &[String], spec: &mut ServiceSpec) -> Result<(), Error> {
    let command = Update::augment_args(clap::Command::new("update").no_binary_name(true));
    let matches = command.try_get_matches_from(flags.iter().chain([&spec.name]));
    let update =
        matches.and_then(|matches| <Update as clap::FromArgMatches>::from_arg_matches(&matches));
    let first_line = |error: clap::Error| {
        let text = error.to_string();
        Error::Usage(
            text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned(),
        )
    };
    update.map_err(first_line)?.apply(spec)
}

fn change_env(
    variables: &mut Vec<String>,
    removed: &[String],
    added: &[String],
) -> Result<(), Error> {
    variables.retain(|variable| !removed.iter().any(|name| env::name(variable) == name));
    let local_variable = |name: &str| std::env::var(name).ok();
    for flag in added {
        variables.push(env::variable(flag, local_variable).map_err(Error::Usage)?);
    }
    *variables = env::merge(std::mem::take(variables));
    Ok(())
}

fn change_labels(labels: &mut Labels, removed: &[String], added: &[(String, String)]) {
    labels.retain(|key, _| !removed.contains(key));
    labels.extend(added.iter().cloned());
}

/// Removes and adds published ports. A removal selects ports by target port and protocol, and by
/// published port unless that is 0 (not specified). If some selected ports have the mode of the
/// removal, only those are removed. A new port replaces one with the same published port.
fn change_ports<'a>(
    ports: &mut Vec<PublishedPort>,
    removed: impl Iterator<Item = &'a PublishedPort>,
    added: impl Iterator<Item = &'a PublishedPort>,
) {
    for removal in removed {
        let matches = |port: &PublishedPort| {
            let same_published_port =
                removal.published_port == 0 || removal.published_port == port.published_port;
            same_published_port
                && removal.target_port == port.target_port
                && removal.protocol == port.protocol
        };
        let same_mode = |port: &PublishedPort| port.mode == removal.mode;
        // A removal without a mode has the default one, and must still find ports of the other.
        let accepts_any_mode = !ports.iter().any(|port| matches(port) && same_mode(port));
        let is_removed =
            |port: &PublishedPort| matches(port) && (accepts_any_mode || same_mode(port));
        ports.retain(|port| !is_removed(port));
    }
    for new in added {
        let is_replaced = |port: &PublishedPort| {
            let same_published_port =
                new.published_port != 0 && port.published_port == new.published_port;
            port.protocol == new.protocol && (same_published_port || port == new)
        };
        match ports.iter().position(is_replaced) {
            Some(index) => ports[index] = new.clone(),
            None => ports.push(new.clone()),
        }
    }
}

/// Adds and drops capabilities as in Docker: adding a dropped capability only cancels the drop, and
/// vice versa. `RESET` clears `added` and `dropped`, the lists of the spec.
fn change_capabilities(
    added: &mut BTreeSet<Text<Capability>>,
    dropped: &mut BTreeSet<Text<Capability>>,
    add_flags: &[Text<Capability>],
    drop_flags: &[Text<Capability>],
) {
    let is_reset = |name: &Text<Capability>| name.eq_ignore_ascii_case("RESET");
    if add_flags.iter().chain(drop_flags).any(is_reset) {
        added.clear();
        dropped.clear();
    }
    for name in add_flags.iter().filter(|name| !is_reset(name)) {
        if !dropped.remove(name) {
            added.insert(name.clone());
        }
    }
    for name in drop_flags.iter().filter(|name| !is_reset(name)) {
        if !added.remove(name) {
            dropped.insert(name.clone());
        }
    }
}

#[cfg(test)]
mod tests;
