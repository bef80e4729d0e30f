//! Source addresses that each bridge port may use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use nft::mesh::NODE_MAC_PREFIX;
use nft::source_guard::{PortPolicy, Sender};
use types::network::Mac;

use crate::state::{KernelState, LinkName};

/// Derives the policy from the links and their entries.
pub(crate) fn port_policy(state: &KernelState) -> PortPolicy {
    let ingress = LinkName::ingress();
    let on_ingress = state.links.iter().filter(|(_, link)| {
        let port = link.port.as_ref();
        port.is_some_and(|port| port.bridge == ingress)
    });
    PortPolicy {
        senders: senders(state),
        ingress_ports: on_ingress.map(|(name, _)| name.to_string()).collect(),
    }
}

/// The senders behind all ports: local containers, and remote endpoints behind tunnels.
fn senders(state: &KernelState) -> BTreeSet<Sender> {
    let mut addresses: BTreeMap<(&LinkName, Mac), Vec<IpAddr>> = BTreeMap::new();
    for ((bridge, address), mac) in &state.neighbors {
        addresses.entry((bridge, *mac)).or_default().push(*address);
    }
    let tunnels = tunnels(state);
    let mut senders = BTreeSet::new();
    for (name, mac) in &state.port_macs {
        let link = state.links.get(name);
        let Some(port) = link.and_then(|link| link.port.as_ref()) else { continue };
        let mut sources: Vec<Option<IpAddr>> = Vec::new();
        if mac.starts_with(&NODE_MAC_PREFIX) {
            // `None` permits any address: nodes forward packets of clients of published ports.
            sources.push(None);
        }
        let known = addresses.get(&(&port.bridge, *mac));
        sources.extend(known.into_iter().flatten().map(|address| Some(*address)));
        if sources.iter().flatten().any(IpAddr::is_ipv6) {
            sources.push(Some(link_local(*mac).into()));
        }
        // Nodes send through the tunnel of the destination's subnet, so an endpoint behind one
        // tunnel port (`suppresses_discovery`) may send through all tunnels of the bridge.
        let own_port = [name];
        let ports = match tunnels.get(&port.bridge) {
            Some(tunnels) if port.suppresses_discovery => tunnels.as_slice(),
            Some(_) | None => &own_port[..],
        };
        for port in ports {
            senders.extend(sources.iter().map(|address| Sender {
                port: port.to_string(),
                mac: *mac,
                address: *address,
            }));
        }
    }
    senders
}

/// The ports of each bridge that are connected to other nodes.
fn tunnels(state: &KernelState) -> BTreeMap<&LinkName, Vec<&LinkName>> {
    let mut tunnels: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, link) in &state.links {
        if let Some(port) = link.port.as_ref().filter(|port| port.suppresses_discovery) {
            tunnels.entry(&port.bridge).or_default().push(name);
        }
    }
    tunnels
}

/// The link-local address that Linux derives from a MAC address (modified EUI-64, RFC 4291).
fn link_local([a, b, c, d, e, f]: Mac) -> Ipv6Addr {
    let interface = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(interface))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{BridgePort, Link, LinkKind};

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn ports_accept_source_addresses_of_their_endpoints() {
        let bridge = LinkName::existing("sw-o1");
        let container = LinkName::existing("sw-0a");
        // One tunnel per subnet.
        let is_ipv6 = false;
        let tunnels = [1, 2].map(|vni| LinkName::tunnel(vni, is_ipv6));
        // MAC addresses of containers start with 02:42, and those of nodes with 02:4e.
        let local = [2, 0x42, 10, 0, 0, 5];
        let remote = [2, 0x42, 10, 0, 0, 6];
        let node = [2, 0x4e, 0, 0, 0, 2];
        let mut state = KernelState::default();
        let port = BridgePort::container(bridge.clone());
        let tunnel = || BridgePort::tunnel(bridge.clone());
        let [first, second] = &tunnels;
        for (name, port) in [(&container, port), (first, tunnel()), (second, tunnel())] {
            let link =
                Link { kind: LinkKind::Veth, mac: None, mtu: 1450, is_up: true, port: Some(port) };
            state.links.insert(name.clone(), link);
        }
        state.port_macs =
            [(container.clone(), local), (first.clone(), remote), (second.clone(), node)].into();
        state.neighbors = [
            ((bridge.clone(), ip("10.0.0.5")), local),
            ((bridge.clone(), ip("fd00::5")), local),
            ((bridge.clone(), ip("10.0.0.6")), remote),
            // The same MAC address on another network, whose IP address is not permitted here.
            ((LinkName::existing("sw-o2"), ip("10.0.9.9")), local),
        ]
        .into();
        let sender = |port: &LinkName, mac, address: Option<&str>| Sender {
            port: port.to_string(),
            mac,
            address: address.map(ip),
        };
        let expected = [
            sender(&container, local, Some("10.0.0.5")),
            sender(&container, local, Some("fd00::5")),
            sender(&container, local, Some("fe80::42:aff:fe00:5")),
            sender(first, remote, Some("10.0.0.6")),
            sender(second, remote, Some("10.0.0.6")),
            sender(first, node, None),
            sender(second, node, None),
        ];
        assert_eq!(senders(&state), expected.into());
    }
}
