//! DNS settings for containers, from the user and from the node.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use datapath_client::DNS_ADDRESS;
use datapath_client::resolv_conf::ResolvConf;
use types::container_spec::{Capability, DnsConfig};
use types::{TaskSpec, Text};

/// Whether a task is a sidecar that can change the routes of its guests, as a VPN does.
#[must_use]
pub fn is_tunnel(spec: &TaskSpec) -> bool {
    spec.is_sidecar()
        && (spec.compose.as_ref().is_some_and(|options| options.privileged)
            || has_net_admin(&spec.container.capability_add))
}

#[must_use]
pub fn has_net_admin(added: &BTreeSet<Text<Capability>>) -> bool {
    added.iter().any(|capability| ["CAP_NET_ADMIN", "ALL"].contains(&&**capability))
}

/// The settings of the embedded DNS server in the container of a task. In a tunnel, it queries the
/// node's servers from inside the container, so that the queries take the tunnel too. Blocks.
#[must_use]
pub fn forwarding_dns(spec: &TaskSpec) -> DnsConfig {
    let mut dns = spec.container.dns.clone();
    if dns.nameservers.is_empty() && is_tunnel(spec) {
        dns.nameservers = reachable_resolv_conf().servers;
        dns.nameservers.retain(|server| !server.is_loopback());
    }
    dns
}

pub fn user_resolv_conf(dns: &DnsConfig) -> ResolvConf {
    ResolvConf {
        servers: dns.nameservers.clone(),
        search: dns.search.clone(),
        options: dns.options.clone(),
    }
}

/// A file that cannot be read counts as empty.
fn read(path: &str) -> ResolvConf {
    ResolvConf::parse(&std::fs::read_to_string(path).unwrap_or_default())
}

/// DNS settings of the host. Blocks.
pub fn host_resolv_conf() -> ResolvConf {
    let mut conf = read("/etc/resolv.conf");
    if conf.servers.is_empty() {
        conf.servers = vec![Ipv4Addr::LOCALHOST.into()]; // The default of C libraries.
    }
    conf
}

/// DNS settings of the host for a container without user-defined networks, which queries the
/// servers directly and so must be able to reach them. Blocks.
pub fn reachable_resolv_conf() -> ResolvConf {
    let upstream = read("/run/systemd/resolve/resolv.conf");
    with_reachable_servers(host_resolv_conf(), &upstream)
}

/// DNS settings for a container with blocked destinations, among which the host's servers can be.
/// The embedded DNS server queries them from the namespace of the node. Blocks.
pub fn forwarded_resolv_conf() -> ResolvConf {
    ResolvConf { servers: vec![DNS_ADDRESS.into()], ..host_resolv_conf() }
}

/// Removes servers at loopback addresses, which a container cannot reach. If none remain, uses the
/// `upstream` servers of systemd-resolved, or else the embedded DNS server, which forwards queries
/// from the namespace of the node.
fn with_reachable_servers(mut conf: ResolvConf, upstream: &ResolvConf) -> ResolvConf {
    conf.servers.retain(|server| !server.is_loopback());
    if conf.servers.is_empty() {
        conf.servers.extend(upstream.servers.iter().filter(|server| !server.is_loopback()));
    }
    if conf.servers.is_empty() {
        conf.servers = vec![DNS_ADDRESS.into()];
    }
    conf
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn containers_reach_the_servers_of_a_node_with_its_own_resolver() {
        let loopback = "nameserver 127.0.0.1\n";
        let public = "nameserver 9.9.9.9\n";
        // 127.0.0.11 is the embedded DNS server.
        for (node, upstream, expected) in [
            (format!("{loopback}{public}"), "", "9.9.9.9"),
            (loopback.to_owned(), public, "9.9.9.9"),
            (loopback.to_owned(), loopback, "127.0.0.11"),
            ("nameserver ::1".to_owned(), "", "127.0.0.11"),
        ] {
            let host = ResolvConf::parse(&node);
            let servers = with_reachable_servers(host, &ResolvConf::parse(upstream)).servers;
            assert_eq!(servers, [expected.parse::<IpAddr>().unwrap()], "{node}");
        }
    }
}
