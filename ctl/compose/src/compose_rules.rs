//! Gives the services of a stack the meaning that they have in Docker Compose.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use types::container_spec::{MountKind, plain_path};
use types::dependency::Dependency;
use types::local::NetworkMode;
use types::network::PublishedPort;
use types::stack::ComposeOptions;
use types::stack::volumes::unnamed_volume;

use crate::context::Context;
use crate::fields::{Fields, Item, parse_flag};
use crate::objects::{Object, Volume};
use crate::origin::Origin;
use crate::project::Project;
use crate::service::Service;
use crate::unsupported::ON_ONE_NODE;
use crate::{aliases, paths};

/// An entry of `volumes_from`.
#[derive(Clone, Debug)]
pub(crate) struct MountsOf {
    service: String,
    is_read_only: bool,
    origin: Origin,
}

/// Applies the rules that only concern one service.
pub(crate) fn adapt_service(fields: &mut Fields, service: &mut Service) {
    let task = Arc::make_mut(&mut service.spec.task);
    task.compose = Some(read_options(fields));
    task.container.env.iter_mut().for_each(escape_braces);
    // Unset variables leave parts of `${UID}:${GID}` empty, which Docker reads as the defaults.
    task.container.user = match task.container.user.trim_end_matches(':') {
        group if group.starts_with(':') => format!("0{group}"),
        user => user.to_owned(),
    };
    // Without a memory limit, swap is unlimited anyway, and managers refuse the setting.
    if task.resources.limits.memory_bytes == 0 {
        task.resources.swap_bytes = None;
    }
    if let Some(item) = fields.get_if_enabled("ports") {
        let ports = std::mem::take(&mut service.spec.endpoint.ports);
        if matches!(service.local.spec.network_mode, NetworkMode::Host | NetworkMode::None) {
            item.warn_ineffective("it has no effect with this \"network_mode\"");
        } else {
            service.spec.endpoint.ports = merge_addresses(&item, ports);
        }
    }
    if let Some(list) = fields.get_unless_ignored("volumes_from") {
        let items = list.items_or_text();
        service.mounts_of = items.iter().filter_map(read_mounts_of).collect();
    }
    let linked = service.links.iter().map(|link| &link.service);
    for name in linked.chain(service.mounts_of.iter().map(|other| &other.service)) {
        let dependencies = &mut service.spec.depends_on;
        if dependencies.iter().all(|dependency| dependency.service != *name) {
            dependencies.push(Dependency { service: name.clone(), ..Dependency::default() });
        }
    }
}

fn read_options(fields: &mut Fields) -> ComposeOptions {
    let mut options = ComposeOptions::default();
    if let Some(item) = fields.get_unless_ignored("privileged")
        && item.parse(parse_flag) == Some(true)
    {
        item.warning("the service can control its node");
        options.privileged = true;
    }
    if let Some(item) = fields.get_unless_ignored("pid")
        && item.node.text() == Some("host")
    {
        item.warning("the service sees all processes of its node");
        options.host_pid = true;
    }
    options
}

/// Nodes expand `{{…}}` in variables, but programs have templates with the same syntax. A value
/// therefore stays literal, unless all of its placeholders are those of a swarm.
fn escape_braces(variable: &mut String) {
    let Some((name, value)) = variable.split_once('=') else { return };
    let is_of_swarm = |rest: &str| {
        let field = rest.trim_start().trim_start_matches("index ");
        [".Service.", ".Task.", ".Node."].iter().any(|prefix| field.starts_with(prefix))
    };
    if !value.split("{{").skip(1).all(is_of_swarm) {
        *variable = format!("{name}={}", value.replace("{{", "{{\"{{\"}}"));
    }
}

/// Merges entries that only differ in their address, because a service publishes a port once.
fn merge_addresses(item: &Item, ports: Vec<PublishedPort>) -> Vec<PublishedPort> {
    let is_any = |address: Option<IpAddr>| address.is_none_or(|ip| ip.is_unspecified());
    let mut indexes = BTreeMap::new();
    let mut merged: Vec<PublishedPort> = vec![];
    for port in ports {
        let key = (port.protocol, port.published_port, port.target_port);
        let index = *indexes.entry(key).or_insert(merged.len());
        match merged.get_mut(index).filter(|_| port.published_port != 0) {
            None => merged.push(port),
            Some(first) if is_any(first.host_ip) && is_any(port.host_ip) => first.host_ip = None,
            Some(_) => item.warning(format_args!(
                "port {} is only published at its first address",
                port.published_port
            )),
        }
    }
    merged
}

fn read_mounts_of(item: &Item) -> Option<MountsOf> {
    item.parse(|text| {
        let (service, mode) = text.split_once(':').unwrap_or((text, "rw"));
        if !matches!(mode, "ro" | "rw") {
            return Err(format!("use SERVICE, SERVICE:ro or SERVICE:rw, or {ON_ONE_NODE}"));
        }
        let service = service.to_owned();
        Ok(MountsOf { service, is_read_only: mode == "ro", origin: item.origin() })
    })
}

/// Applies the rules that concern several objects.
pub(crate) fn adapt_project(context: &Context, project: &mut Project) {
    aliases::add_compose_names(context, project);
    apply_default_addresses(project);
    let indexes = project.service_indexes();
    // In this order, a service has inherited its mounts before it passes them on.
    let order: Vec<_> = project.start_order().iter().map(|next| indexes[&next.name]).collect();
    for heir in order {
        for entry in std::mem::take(&mut project.services[heir].mounts_of) {
            // A missing service has been reported as a dependency.
            if let Some(&owner) = indexes.get(&entry.service) {
                inherit_mounts(context, project, heir, owner, &entry);
            }
        }
    }
    paths::assign_volumes(context, project);
}

/// A bridge can keep the ports of its containers private, so they stay private without it.
fn apply_default_addresses(project: &mut Project) {
    let networks = project.networks.iter();
    let addresses: BTreeMap<&String, IpAddr> = networks
        .filter_map(|network| Some((&network.key, network.spec.as_ref()?.port_address?)))
        .collect();
    for service in &mut project.services {
        let address = service.networks.iter().find_map(|used| addresses.get(&used.network));
        for port in &mut service.spec.endpoint.ports {
            port.host_ip = port.host_ip.or(address.copied());
        }
    }
}

/// Copies the volumes and bind mounts of the service at the index `owner` to that at `heir`.
fn inherit_mounts(
    context: &Context,
    project: &mut Project,
    heir: usize,
    owner: usize,
    entry: &MountsOf,
) {
    let mut mounts = project.services[owner].spec.task.container.mounts.clone();
    mounts.retain(|mount| matches!(mount.kind, MountKind::Volume | MountKind::Bind));
    let advice = "a VOLUME of the other service's image is only shared if its \"volumes\" list it";
    if mounts.is_empty() {
        context.error_at(&entry.origin, advice);
    } else if let Err(problem) = context.budget.spend(mounts.len()) {
        context.error_at(&entry.origin, problem);
        return;
    }
    context.warning_at(&entry.origin, advice);
    let owner_name = project.service_name(&entry.service);
    let own = &mut Arc::make_mut(&mut project.services[heir].spec.task).container.mounts;
    let taken: BTreeSet<_> = own.iter().map(|mount| plain_path(&mount.target)).collect();
    mounts.retain(|mount| !taken.contains(&plain_path(&mount.target)));
    for mut mount in mounts {
        if mount.source.is_empty() {
            // The managers give the same name to the mount of the owner.
            mount.source = unnamed_volume(&project.name, &owner_name, &mount.target);
            let name = Some(mount.source.clone());
            let spec = Some(Volume::default());
            project.volumes.push(Object { key: mount.source.clone(), name, spec });
        }
        mount.read_only |= entry.is_read_only;
        own.push(mount);
    }
}
