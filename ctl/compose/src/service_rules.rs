//! The effects of Compose's rules on one service of a stack.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use types::dependency::Dependency;
use types::local::NetworkMode;
use types::network::PublishedPort;
use types::stack::ComposeOptions;

use crate::fields::{Fields, Item, parse_flag};
use crate::references::read_mounts_of;
use crate::service::Service;

/// Gives a service the meaning that it has in Docker Compose.
pub(crate) fn adapt(fields: &mut Fields, service: &mut Service) {
    let task = Arc::make_mut(&mut service.spec.task);
    task.compose = Some(read_options(fields));
    task.container.env.iter_mut().for_each(escape_braces);
    task.container.dns.search.retain(|domain| !domain.is_empty());
    // Unset variables leave parts of `${UID}:${GID}` empty, which Docker reads as the defaults.
    task.container.user = match task.container.user.trim_end_matches(':') {
        group if group.starts_with(':') => format!("0{group}"),
        user => user.to_owned(),
    };
    // Without a memory limit, swap is unlimited anyway, and managers refuse the setting.
    if task.resources.limits.memory_bytes == 0 {
        task.resources.swap_bytes = None;
    }
    follow_sidecar(fields, service);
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

/// Makes a service wait for its sidecar, and reports the keys that only the sidecar can have.
fn follow_sidecar(fields: &mut Fields, service: &mut Service) {
    let Some(sidecar) = service.local.network_of.clone() else { return };
    if let Some(item) = fields.get_unless_ignored("ports") {
        item.error(format_args!("the service uses the network of {sidecar:?}: publish them there"));
    }
    for key in ["hostname", "domainname", "dns", "dns_search", "dns_opt", "extra_hosts"] {
        fields.warn_if_set(
            key,
            &format!("the service uses the network of {sidecar:?}: set it there"),
        );
    }
    // As in Docker Compose, an update of the sidecar also replaces this service.
    let dependencies = &mut service.spec.depends_on;
    match dependencies.iter_mut().find(|dependency| dependency.service == sidecar) {
        Some(dependency) => {
            dependency.restart = true;
            dependency.required = true;
        }
        None => {
            dependencies.push(Dependency { service: sidecar, restart: true, ..Default::default() });
        }
    }
}
