//! Derives the part of the host firewall for containers with [blocked destinations](types::blocked).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use nft::host_firewall::BlockPolicy;
use nft::{Frontend, Protocol};
use types::network::{PublishedPort, unspecified};
use types::route::ProxySettings;

use crate::filter::frontends;
use crate::inputs::NetworkInputs;
use crate::sandbox::{InterfaceKind, Sandbox};
use crate::senders::link_local;

/// `None` if no container has blocked destinations.
pub(crate) fn block_policy(
    inputs: &NetworkInputs,
    sandboxes: &[&Sandbox],
    gateway_bridges: &BTreeSet<String>,
) -> Option<BlockPolicy> {
    let mut policy = BlockPolicy::default();
    for sandbox in sandboxes {
        if sandbox.blocked.nodes {
            policy.kept_from_nodes.extend(sources(sandbox, gateway_bridges));
        }
        if sandbox.blocked.link_local {
            policy.kept_from_link_local.extend(sources(sandbox, gateway_bridges));
        }
    }
    if policy == BlockPolicy::default() {
        return None;
    }
    let table = &inputs.endpoints;
    let own_index = table.settings.as_ref().map(|settings| settings.index);
    // The daemon itself answers on a host-mode port when it relays IPv6 clients.
    policy.open_here.extend(open_ports(sandboxes.iter().flat_map(|sandbox| &sandbox.host_ports)));
    policy
        .open_elsewhere
        .extend(open_ports(table.services.values().flat_map(|service| &service.ports)));
    // Until the first route starts the proxies, other programs can have their ports.
    let has_routes = table.services.values().any(|service| !service.routing.routes.is_empty());
    for node in inputs.protected_nodes() {
        let route_ports = node.proxy.iter().filter(|_| has_routes).flat_map(ProxySettings::ports);
        let mut ports: Vec<_> =
            route_ports.flat_map(|port| Frontend::published(Protocol::Tcp, port)).collect();
        if Some(node.index) == own_index {
            policy.open_here.extend(&ports);
        }
        ports.extend(open_ports(node.host_ports.iter()));
        let in_mesh = IpAddr::from(tunnel::tunnel_address(node.index));
        for address in node.addresses.iter().copied().chain([in_mesh]) {
            policy.nodes.get_or_insert_default().insert(address);
            let listens =
                |port: &&Frontend| [address, unspecified(address)].contains(&port.address);
            policy
                .open_elsewhere
                .extend(ports.iter().filter(listens).map(|port| Frontend { address, ..*port }));
        }
    }
    Some(policy)
}

/// The addresses from which a container can send to its node and through it.
fn sources(sandbox: &Sandbox, gateway_bridges: &BTreeSet<String>) -> Vec<IpAddr> {
    let mut addresses = vec![];
    for interface in &sandbox.interfaces {
        if let InterfaceKind::Bridge { bridge, .. } = &interface.base
            && gateway_bridges.contains(bridge.as_str())
        {
            addresses.extend(interface.all_addresses().map(IpNet::addr));
            addresses.push(link_local(interface.mac).into());
        }
    }
    addresses
}

/// A port of one interface stays closed, because another program can have it on the others.
fn open_ports<'a>(
    ports: impl Iterator<Item = &'a PublishedPort>,
) -> impl Iterator<Item = Frontend> {
    ports.filter(|port| port.interface.is_empty()).flat_map(frontends)
}
