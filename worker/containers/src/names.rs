//! Computes `/etc/hosts` and `/etc/resolv.conf` of containers, and updates the latter.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use datapath_client::DNS_ADDRESS;
use datapath_client::resolv_conf::ResolvConf;
use network::Sandbox;
use network_services::{host_resolv_conf, reachable_resolv_conf, user_resolv_conf};
use runtime::spec::{Dns, HostEntry};
use types::container_spec::{DOMAIN_NAME, HostAddress};
use types::id::short_id;
use types::{Task, Text};

/// Lines of `/etc/hosts`: those of the spec, then the container's hostname with `own_addresses`,
/// and the names of its service, in one line for each address. `sandbox` has the container's
/// interfaces; it is `None` on the networks `host` and `none`.
pub(crate) fn hosts(
    task: &Task,
    hostname: &str,
    own_addresses: Vec<IpAddr>,
    sandbox: Option<&Sandbox>,
) -> Vec<HostEntry> {
    let extra_hosts = task.spec.container.hosts.iter().filter_map(|alias| {
        let address = match alias.address {
            HostAddress::Ip(address) => address,
            // If the container has no route to its node, the entry is left out.
            HostAddress::HostGateway => host_gateway(task, sandbox)?,
        };
        let names = vec![alias.name.clone()];
        Some(HostEntry { address, names })
    });
    let mut own = hostname_entries(task, hostname, own_addresses);
    for entry in service_entries(task, &own) {
        match own.iter_mut().find(|line| line.address == entry.address) {
            Some(line) => line.names.extend(entry.names),
            None => own.push(entry),
        }
    }
    extra_hosts.chain(own).collect()
}

/// The names of the service with the task's own addresses, so that its program can listen on them.
/// A name to which the user has given another address is left out. So is one in the lines of the
/// hostname, because `hostname -i` prints the address of each line that has that name.
fn service_entries(task: &Task, of_hostname: &[HostEntry]) -> Vec<HostEntry> {
    if !task.has_service_names {
        return vec![];
    }
    let is_free = |name: &&String| {
        let mut hostnames = of_hostname.iter().flat_map(|entry| &entry.names);
        task.spec.container.hosts.iter().all(|host| host.name != **name)
            && !hostnames.any(|hostname| hostname.eq_ignore_ascii_case(name))
    };
    let mut entries = vec![];
    for network in &task.spec.networks {
        let names: Vec<String> =
            network.aliases.iter().chain([&task.service_name]).filter(is_free).cloned().collect();
        let addresses = task
            .attachments
            .iter()
            .filter(|attachment| network.target.id() == Some(attachment.network))
            .flat_map(|attachment| &attachment.addresses);
        if !names.is_empty() {
            entries.extend(
                addresses
                    .map(|address| HostEntry { address: address.addr(), names: names.clone() }),
            );
        }
    }
    entries
}

/// The lines for the container's hostname.
pub(crate) fn hostname_entries(task: &Task, name: &str, addresses: Vec<IpAddr>) -> Vec<HostEntry> {
    let names = hostname_variants(hostname_or_short_id(task, name), task);
    let entry = |address| HostEntry { address, names: names.clone() };
    addresses.into_iter().map(entry).collect()
}

/// The names for a hostname, such as `web.a` in the domain `b`: `web.a.b`, `web.a` and `web`.
/// `hostname -f` prints the first of them.
fn hostname_variants(hostname: String, task: &Task) -> Vec<String> {
    // The spec stores the domain as a sysctl.
    let sysctls = &task.spec.container.sysctls;
    let domain = sysctls.get(&Text::from(DOMAIN_NAME)).filter(|domain| !domain.is_empty());
    let full = domain.map(|domain| format!("{hostname}.{domain}"));
    let short = hostname.split_once('.').map(|(short, _)| short.to_owned());
    full.into_iter().chain([hostname]).chain(short).collect()
}

/// Returns `hostname`, or the short ID of the container if the user has left the hostname empty.
pub(crate) fn hostname_or_short_id(task: &Task, hostname: &str) -> String {
    match hostname {
        "" => short_id(&crate::container_id(task.id)).to_owned(),
        hostname => hostname.to_owned(),
    }
}

/// The address at which the container reaches its node.
fn host_gateway(task: &Task, sandbox: Option<&Sandbox>) -> Option<IpAddr> {
    match sandbox {
        Some(sandbox) => sandbox.node_address(),
        None => task.spec.is_on_host_network().then_some(Ipv4Addr::LOCALHOST.into()),
    }
}

/// Content of `/etc/resolv.conf`: the embedded DNS server on user-defined networks, otherwise the
/// user's servers or the node's. `None` means that a container on the host network uses the node's
/// file. With its own network namespace, a container cannot reach the node's loopback servers.
pub(crate) fn dns_settings(
    task: &Task,
    sandbox: Option<&Sandbox>,
    node_conf: &ResolvConf,
    no_loopback_conf: &ResolvConf,
) -> Option<Dns> {
    // Names are resolved on user-defined networks, but not on the default bridge. A container
    // with blocked destinations may be unable to query the node's servers itself.
    let has_embedded_dns = sandbox
        .is_some_and(|sandbox| sandbox.blocked.is_any() || !sandbox.named_networks().is_empty());
    let requested = user_resolv_conf(&task.spec.container.dns);
    let conf = if has_embedded_dns {
        ResolvConf::for_sandbox(node_conf, &requested)
    } else if !task.spec.is_on_host_network() {
        ResolvConf::without_embedded_dns(no_loopback_conf, &requested)
    } else if requested == ResolvConf::default() {
        return None;
    } else {
        ResolvConf::without_embedded_dns(node_conf, &requested)
    };
    Some(Dns { nameservers: conf.servers, search: conf.search, options: conf.options })
}

/// Replaces the DNS settings of a running container whose networks have changed, unless one of its
/// programs has written its own. Blocks.
pub(crate) fn update_resolv_conf(
    path: &Path,
    task: &Task,
    sandbox: Option<&Sandbox>,
) -> std::io::Result<()> {
    let node_conf = host_resolv_conf();
    let no_loopback_conf = reachable_resolv_conf();
    let settings_for = |sandbox| dns_settings(task, sandbox, &node_conf, &no_loopback_conf);
    let Some(dns) = settings_for(sandbox) else { return Ok(()) };
    let current_servers = ResolvConf::parse(&std::fs::read_to_string(path)?).servers;
    // No program has edited the file if it has the servers that the daemon writes.
    let has_embedded_dns = current_servers == [IpAddr::from(DNS_ADDRESS)];
    let has_fallback_servers =
        settings_for(None).is_some_and(|fallback| fallback.nameservers == current_servers);
    if (has_embedded_dns || has_fallback_servers) && current_servers != dns.nameservers {
        // The container has mounted this file, so it must be changed in place.
        std::fs::write(path, dns.to_string())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
