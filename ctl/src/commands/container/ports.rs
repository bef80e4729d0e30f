//! Published ports of containers, in Docker's format.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::network::{Protocol, PublishedPort};

/// The IPv4 and IPv6 wildcard addresses, shown for a port without a host address.
const WILDCARD_ADDRESSES: [&str; 2] = ["0.0.0.0", "[::]"];

/// A range of ports.
type FirstAndLast = (u16, u16);

/// The ports in a list: `0.0.0.0:8080->80/tcp, 443/tcp`. Consecutive ports are shown as a range if
/// they are only exposed, or published under their own numbers.
pub(super) fn summary(ports: &[PublishedPort]) -> String {
    // The first and last port of each range, by host address and protocol. A port that is only
    // exposed has the published port 0, and no address.
    let mut ranges: BTreeMap<(Option<String>, &str), Vec<FirstAndLast>> = BTreeMap::new();
    let mut remapped = vec![];
    let mut sorted: Vec<&PublishedPort> = ports.iter().collect();
    sorted.sort_by_key(|port| (port.target_port, port.published_port));
    for port in sorted {
        let protocol = protocol(port);
        let target = port.target_port;
        if port.published_port != 0 && port.published_port != target {
            for address in addresses(port.host_ip) {
                remapped.push(format!("{address}:{}->{target}/{protocol}", port.published_port));
            }
            continue;
        }
        let addresses = match port.published_port {
            0 => vec![None],
            _ => addresses(port.host_ip).into_iter().map(Some).collect(),
        };
        for address in addresses {
            let ranges = ranges.entry((address, protocol)).or_default();
            match ranges.last_mut() {
                Some((_, last)) if *last == target => {}
                Some((_, last)) if *last + 1 == target => *last = target,
                _ => ranges.push((target, target)),
            }
        }
    }
    let ranges = ranges.into_iter().flat_map(|((address, protocol), ranges)| {
        let shown = ranges.into_iter().map(move |(first, last)| {
            let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
            match &address {
                None => format!("{ports}/{protocol}"),
                Some(address) => format!("{address}:{ports}->{ports}/{protocol}"),
            }
        });
        shown.collect::<Vec<_>>()
    });
    ranges.chain(remapped).collect::<Vec<_>>().join(", ")
}

fn protocol(port: &PublishedPort) -> &'static str {
    match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// The addresses on which a port is published, as in URLs.
fn addresses(host_ip: Option<IpAddr>) -> Vec<String> {
    match host_ip {
        None => WILDCARD_ADDRESSES.map(str::to_owned).to_vec(),
        Some(IpAddr::V6(ip)) => vec![format!("[{ip}]")],
        Some(IpAddr::V4(ip)) => vec![ip.to_string()],
    }
}

#[cfg(test)]
mod tests {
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
