//! DNS settings for containers, from the user and from the node.

use std::net::Ipv4Addr;

use datapath_client::DNS_ADDRESS;
use datapath_client::resolv_conf::ResolvConf;
use types::container_spec::DnsConfig;

/// DNS settings of the user.
pub fn user_resolv_conf(dns: &DnsConfig) -> ResolvConf {
    ResolvConf {
        servers: dns.nameservers.clone(),
        search: dns.search.clone(),
        options: dns.options.clone(),
    }
}

/// DNS settings of the node. Blocks.
pub fn host_resolv_conf() -> ResolvConf {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let mut conf = ResolvConf::parse(&text);
    if conf.servers.is_empty() {
        // The default of C libraries.
        conf.servers = vec![Ipv4Addr::LOCALHOST.into()];
    }
    conf
}

/// DNS settings of the node for a container without user-defined networks. Blocks.
pub fn reachable_resolv_conf() -> ResolvConf {
    let upstream = std::fs::read_to_string("/run/systemd/resolve/resolv.conf");
    let upstream = ResolvConf::parse(&upstream.unwrap_or_default());
    reachable(host_resolv_conf(), &upstream)
}

/// Removes servers at loopback addresses, which a container cannot reach. If none remain, uses the
/// `upstream` servers of systemd-resolved, or else the embedded DNS server, which forwards queries
/// from the namespace of the node.
fn reachable(mut conf: ResolvConf, upstream: &ResolvConf) -> ResolvConf {
    conf.servers.retain(|server| !server.is_loopback());
    if conf.servers.is_empty() {
        let others = upstream.servers.iter().filter(|server| !server.is_loopback());
        conf.servers = others.copied().collect();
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
            let servers = reachable(ResolvConf::parse(&node), &ResolvConf::parse(upstream)).servers;
            assert_eq!(servers, [expected.parse::<IpAddr>().unwrap()], "{node}");
        }
    }
}
