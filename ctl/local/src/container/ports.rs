//! Published ports of containers, in Docker's format.

use std::collections::BTreeMap;
use std::net::IpAddr;

use itertools::Itertools as _;
use types::network::PublishedPort;

/// The IPv4 and IPv6 wildcard addresses, shown for a port without a host address.
const WILDCARD_ADDRESSES: [&str; 2] = ["0.0.0.0", "[::]"];

/// A range of ports.
type FirstAndLast = (u16, u16);

/// The column PORTS of `ps`: `0.0.0.0:8080->80/tcp, 443/tcp`. Consecutive ports are shown as a
/// range if they are only exposed, or published under their own numbers.
pub(super) fn summary(ports: &[PublishedPort]) -> String {
    // The first and last port of each range, by host address and protocol. A port that is only
    // exposed has the published port 0, and no address.
    let mut grouped: BTreeMap<(Option<String>, String), Vec<FirstAndLast>> = BTreeMap::new();
    let mut renumbered = vec![];
    for port in ports.iter().sorted_by_key(|port| (port.target_port, port.published_port)) {
        let protocol = port.protocol.to_string();
        let target = port.target_port;
        let is_published = port.published_port != 0;
        if is_published && port.published_port != target {
            for address in host_addresses(port.host_ip) {
                renumbered.push(format!("{address}:{}->{target}/{protocol}", port.published_port));
            }
            continue;
        }
        let addresses = if is_published {
            host_addresses(port.host_ip).into_iter().map(Some).collect()
        } else {
            vec![None]
        };
        for address in addresses {
            let ranges = grouped.entry((address, protocol.clone())).or_default();
            match ranges.last_mut() {
                // The port is a duplicate.
                Some((_, last)) if *last == target => {}
                Some((_, last)) if *last + 1 == target => *last = target,
                _ => ranges.push((target, target)),
            }
        }
    }
    let mut texts = vec![];
    for ((address, protocol), ranges) in grouped {
        for (first, last) in ranges {
            let range = if first == last { first.to_string() } else { format!("{first}-{last}") };
            texts.push(match &address {
                None => format!("{range}/{protocol}"),
                Some(address) => format!("{address}:{range}->{range}/{protocol}"),
            });
        }
    }
    texts.extend(renumbered);
    texts.join(", ")
}

/// The addresses on which a port is published, as in URLs.
fn host_addresses(host_ip: Option<IpAddr>) -> Vec<String> {
    match host_ip {
        None => WILDCARD_ADDRESSES.map(str::to_owned).to_vec(),
        Some(IpAddr::V6(ip)) => vec![format!("[{ip}]")],
        Some(IpAddr::V4(ip)) => vec![ip.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use types::network::Protocol;

    use super::*;

    /// The published port 0 means only exposed, and an empty `host_ip` means all addresses.
    fn port(target_port: u16, published_port: u16, host_ip: &str) -> PublishedPort {
        PublishedPort {
            target_port,
            published_port,
            host_ip: host_ip.parse().ok(),
            ..PublishedPort::default()
        }
    }

    #[test]
    fn consecutive_ports_are_ranges() {
        let udp = PublishedPort { protocol: Protocol::Udp, ..port(53, 0, "") };
        for (ports, expected) in [
            (vec![], ""),
            (vec![port(80, 8080, "")], "0.0.0.0:8080->80/tcp, [::]:8080->80/tcp"),
            (
                vec![port(443, 0, ""), port(80, 8080, "127.0.0.1"), udp],
                "443/tcp, 53/udp, 127.0.0.1:8080->80/tcp",
            ),
            (vec![port(82, 0, ""), port(80, 0, ""), port(81, 0, "")], "80-82/tcp"),
            (
                vec![port(80, 80, "::1"), port(81, 81, "::1"), port(90, 90, "::1")],
                "[::1]:80-81->80-81/tcp, [::1]:90->90/tcp",
            ),
        ] {
            assert_eq!(summary(&ports), expected);
        }
    }
}
