//! Source addresses that each bridge port may use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use nft::mesh::NODE_MAC_PREFIX;
use nft::source_guard::{PortPolicy, Sender};
use types::network::Mac;

use crate::state::{KernelState, Link, LinkName};

/// Derives the policy of the source guard from the bridge ports and their FDB and neighbor entries.
pub(crate) fn port_policy(state: &KernelState) -> PortPolicy {
    let ingress = LinkName::ingress();
    let is_on_ingress = |link: &Link| link.port.as_ref().is_some_and(|port| port.bridge == ingress);
    let on_ingress = state.links.iter().filter(|(_, link)| is_on_ingress(link));
    PortPolicy {
        senders: senders(state),
        ingress_ports: on_ingress.map(|(name, _)| name.to_string()).collect(),
    }
}

/// The senders behind all ports: local containers, and remote endpoints behind tunnels.
fn senders(state: &KernelState) -> BTreeSet<Sender> {
    let mut addresses_by_mac: BTreeMap<(&LinkName, Mac), Vec<IpAddr>> = BTreeMap::new();
    for ((bridge, address), mac) in &state.neighbors {
        addresses_by_mac.entry((bridge, *mac)).or_default().push(*address);
    }
    let tunnels = tunnels_by_bridge(state);
    let mut senders = BTreeSet::new();
    for (name, mac) in &state.port_macs {
        let link = state.links.get(name);
        let Some(port) = link.and_then(|link| link.port.as_ref()) else {
            continue;
        };
        let mut sources: Vec<Option<IpAddr>> = Vec::new();
        if mac.starts_with(&NODE_MAC_PREFIX) {
            // `None` permits any address: nodes forward packets of clients of published ports.
            sources.push(None);
        }
        let known = addresses_by_mac.get(&(&port.bridge, *mac));
        sources.extend(known.into_iter().flatten().map(|address| Some(*address)));
        if sources.iter().flatten().any(IpAddr::is_ipv6) {
            // Neighbor discovery uses the link-local address.
            sources.push(Some(link_local(*mac).into()));
        }
        // Nodes send through the tunnel of the destination's subnet, so an endpoint behind one
        // tunnel may send through all tunnels of the bridge.
        let permitted_ports = match tunnels.get(&port.bridge) {
            Some(all) if port.is_tunnel() => all.as_slice(),
            Some(_) | None => std::slice::from_ref(&name),
        };
        for port_name in permitted_ports {
            senders.extend(sources.iter().map(|address| Sender {
                port: port_name.to_string(),
                mac: *mac,
                address: *address,
            }));
        }
    }
    senders
}

/// The ports of each bridge that are connected to other nodes.
fn tunnels_by_bridge(state: &KernelState) -> BTreeMap<&LinkName, Vec<&LinkName>> {
    let mut tunnels: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, link) in &state.links {
        if let Some(port) = link.port.as_ref().filter(|port| port.is_tunnel()) {
            tunnels.entry(&port.bridge).or_default().push(name);
        }
    }
    tunnels
}

/// The link-local address that Linux derives from a MAC address (modified EUI-64, RFC 4291).
pub(crate) fn link_local([a, b, c, d, e, f]: Mac) -> Ipv6Addr {
    let universal_local_bit = 0b10;
    let interface = u64::from_be_bytes([a ^ universal_local_bit, b, c, 0xff, 0xfe, d, e, f]);
    Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(interface))
}

#[cfg(test)]
mod tests {
    use types::network::{endpoint_mac, node_mac};

    use super::*;
    use crate::state::{BridgePort, LinkKind};

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn ports_accept_source_addresses_of_their_endpoints() {
        let bridge = LinkName::existing("sw-o1");
        let container = LinkName::existing("sw-0a");
        // One tunnel per subnet.
        let tunnels = [1, 2].map(LinkName::vxlan_v4);
        let local = endpoint_mac(ip("10.0.0.5"));
        let remote = endpoint_mac(ip("10.0.0.6"));
        let node = node_mac(2);
        let mut state = KernelState::default();
        let own_port = BridgePort::container(bridge.clone());
        let tunnel = || BridgePort::tunnel(bridge.clone());
        let [first, second] = &tunnels;
        for (name, port) in [(&container, own_port), (first, tunnel()), (second, tunnel())] {
            // Only the settings of the port matter, and not the kind of the link.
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
