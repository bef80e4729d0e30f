//! `/etc/hosts` and `/etc/resolv.conf` of containers.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use datapath_client::DNS_ADDRESS;
use datapath_client::resolv_conf::ResolvConf;
use network::Sandbox;
use network_services::{host_resolv_conf, reachable_resolv_conf, user_resolv_conf};
use runtime::spec::{Dns, HostEntry};
use types::container_spec::{DOMAIN_NAME, HostAddress};
use types::network::NetworkTarget;
use types::{Task, Text};

/// Lines of `/etc/hosts`: those of the spec, then the container's hostname with `own_addresses`.
/// `sandbox` has its network interfaces; it is `None` on the networks `host` and `none`.
pub(crate) fn hosts(
    task: &Task,
    hostname: &str,
    own_addresses: Vec<IpAddr>,
    sandbox: Option<&Sandbox>,
) -> Vec<HostEntry> {
    let aliases = task.spec.container.hosts.iter().filter_map(|alias| {
        let address = match alias.address {
            HostAddress::Ip(address) => address,
            // If the container has no route to its node, the entry is left out.
            HostAddress::HostGateway => host_gateway(task, sandbox)?,
        };
        let names = vec![alias.name.clone()];
        Some(HostEntry { address, names })
    });
    aliases.chain(own_hosts(task, hostname, own_addresses)).collect()
}

/// The lines for the container's hostname.
pub(crate) fn own_hosts(task: &Task, hostname: &str, own_addresses: Vec<IpAddr>) -> Vec<HostEntry> {
    let names = with_variants(own_name(task, hostname), task);
    let entry = |address| HostEntry { address, names: names.clone() };
    own_addresses.into_iter().map(entry).collect()
}

/// The names for a hostname: with the container's domain appended, as given, and cut at its first
/// dot. `hostname -f` prints the first of them.
fn with_variants(hostname: String, task: &Task) -> Vec<String> {
    let domain = task
        .spec
        .container
        .sysctls
        .get(&Text::from(DOMAIN_NAME))
        .filter(|domain| !domain.is_empty());
    let full = domain.map(|domain| format!("{hostname}.{domain}"));
    let short = hostname.split_once('.').map(|(short, _)| short.to_owned());
    full.into_iter().chain([hostname]).chain(short).collect()
}

/// The hostname of the container: `hostname` from its plan, or its short ID if that is empty.
pub(crate) fn own_name(task: &Task, hostname: &str) -> String {
    match hostname {
        "" => image::Digest::of_task(task.id).short(),
        hostname => hostname.to_owned(),
    }
}

/// The address at which the container reaches its node.
fn host_gateway(task: &Task, sandbox: Option<&Sandbox>) -> Option<IpAddr> {
    match sandbox {
        Some(sandbox) => sandbox.node_address(),
        None => is_on_host_network(task).then_some(Ipv4Addr::LOCALHOST.into()),
    }
}

fn is_on_host_network(task: &Task) -> bool {
    let mut networks = task.spec.networks.iter();
    networks.any(|network| network.target == NetworkTarget::Host)
}

/// Content of `/etc/resolv.conf`: the embedded DNS server on user-defined networks, otherwise the
/// user's servers or the node's. `None` means that a container on the host network uses the node's
/// file. `node` is that file. `reachable` is its variant for containers with a network namespace of
/// their own, which cannot reach servers on the node's loopback interface.
pub(crate) fn resolver(
    task: &Task,
    sandbox: Option<&Sandbox>,
    node: &ResolvConf,
    reachable: &ResolvConf,
) -> Option<Dns> {
    let has_embedded_dns = sandbox.is_some_and(|sandbox| !sandbox.named_networks().is_empty());
    let user = user_resolv_conf(&task.spec.container.dns);
    let conf = if has_embedded_dns {
        ResolvConf::for_sandbox(node, &user)
    } else if !is_on_host_network(task) {
        ResolvConf::without_embedded_dns(reachable, &user)
    } else if user == ResolvConf::default() {
        return None;
    } else {
        ResolvConf::without_embedded_dns(node, &user)
    };
    Some(Dns { nameservers: conf.servers, search: conf.search, options: conf.options })
}

/// Replaces the DNS settings of a running container whose networks have changed, unless one of its
/// programs has written its own. Blocks.
pub(crate) fn update_resolver(
    path: &Path,
    task: &Task,
    sandbox: Option<&Sandbox>,
) -> std::io::Result<()> {
    let node = host_resolv_conf();
    let reachable = reachable_resolv_conf();
    let Some(dns) = resolver(task, sandbox, &node, &reachable) else { return Ok(()) };
    let current_servers = ResolvConf::parse(&std::fs::read_to_string(path)?).servers;
    // No program has edited the file if it has the servers that the daemon writes: the embedded DNS
    // server on user-defined networks, or those for a container without such networks.
    let is_generated = current_servers == [IpAddr::from(DNS_ADDRESS)]
        || resolver(task, None, &node, &reachable)
            .is_some_and(|plain| plain.nameservers == current_servers);
    if is_generated && current_servers != dns.nameservers {
        // The container has mounted this file, so it must be changed in place.
        std::fs::write(path, dns.to_string())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
