//! Finds the subnets that the machine already uses, so that the networks of the cluster avoid them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use types::network::NetworkDriver;
use types::node::{ADDRESSES_MAX, MACHINE_SUBNETS_MAX};

use crate::network_files::NodeOnlyNetworks;
use crate::socket::Socket;

/// Files with DNS servers. The second one contains those behind the stub resolver of systemd.
const RESOLV_CONF_PATHS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// Subnets and addresses that the machine uses apart from the networks of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineSubnets {
    /// Subnets of its addresses, routes and DNS servers.
    pub(crate) subnets: Vec<IpNet>,
    /// Its addresses, and the gateways of its routes.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// The addresses of its own interfaces.
    pub(crate) own_addresses: BTreeSet<IpAddr>,
}

/// Reads what the machine uses. `link_addresses` are on links that the daemon has not created, and
/// `our_links` are the indices of the daemon's links, whose routes are ignored.
pub(crate) fn read(
    socket: &mut Socket,
    link_addresses: impl Iterator<Item = IpNet>,
    our_links: &BTreeSet<u32>,
) -> io::Result<MachineSubnets> {
    let mut machine = MachineSubnets::default();
    for address in link_addresses.filter(|address| !is_special(address)) {
        machine.subnets.push(address.trunc());
        machine.addresses.insert(address.addr());
        machine.own_addresses.insert(address.addr());
    }
    for response in socket.dump(RouteNetlinkMessage::GetRoute(RouteMessage::default()))? {
        if let RouteNetlinkMessage::NewRoute(route) = response {
            add_route(&route, our_links, &mut machine);
        }
    }
    // Either file may be absent.
    for text in RESOLV_CONF_PATHS.iter().filter_map(|path| std::fs::read_to_string(path).ok()) {
        machine.subnets.extend(dns_servers(&text));
    }
    machine.aggregate_and_truncate();
    Ok(machine)
}

impl MachineSubnets {
    /// Adds the bridge networks that belong to this node only: the networks of the cluster avoid
    /// them like other subnets of the machine.
    pub(crate) fn with_node_only_bridges(mut self, networks: &NodeOnlyNetworks) -> Self {
        let bridges =
            networks.values().filter(|network| network.spec.driver == NetworkDriver::Bridge);
        for pool in bridges.flat_map(|network| &network.spec.pools) {
            self.subnets.push(pool.subnet);
            self.addresses.extend(pool.gateway);
        }
        self.aggregate_and_truncate();
        self
    }

    /// The own addresses that fit into the description of the node.
    pub(crate) fn reported_addresses(&self) -> Vec<IpAddr> {
        self.own_addresses.iter().copied().take(ADDRESSES_MAX).collect()
    }

    fn aggregate_and_truncate(&mut self) {
        self.subnets = IpNet::aggregate(&self.subnets);
        // If there are too many, the largest subnets stay, because they conflict most likely.
        self.subnets.sort_by_key(|subnet| (subnet.prefix_len(), *subnet));
        self.subnets.truncate(MACHINE_SUBNETS_MAX);
    }
}

/// Adds the destination and gateway of a route, unless it leads through one of `our_links` or, like
/// local and broadcast routes, to no other machine.
fn add_route(route: &RouteMessage, our_links: &BTreeSet<u32>, machine: &mut MachineSubnets) {
    if route.header.kind != RouteType::Unicast {
        return;
    }
    let mut destination = None;
    let mut gateway = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = route_ip(address),
            RouteAttribute::Gateway(address) => gateway = route_ip(address),
            RouteAttribute::Oif(index) if our_links.contains(index) => return,
            _ => {}
        }
    }
    machine.addresses.extend(gateway);
    let length = route.header.destination_prefix_length;
    let subnet = destination.and_then(|address| IpNet::new(address, length).ok());
    machine.subnets.extend(subnet.filter(|subnet| !is_default(subnet) && !is_special(subnet)));
}

/// Whether a route is the default route, or one of the large parts, such as 0.0.0.0/1, with which
/// VPN clients override it.
fn is_default(destination: &IpNet) -> bool {
    let shortest_real_prefix = if destination.addr().is_ipv4() { 8 } else { 16 };
    destination.prefix_len() < shortest_real_prefix
}

/// Whether a subnet is loopback, multicast or link-local, so that no network conflicts with it.
fn is_special(subnet: &IpNet) -> bool {
    let address = subnet.addr();
    address.is_loopback()
        || address.is_multicast()
        || match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        }
}

fn dns_servers(resolv_conf: &str) -> impl Iterator<Item = IpNet> {
    let servers = resolv_conf.lines().filter_map(|line| {
        let server = line.trim().strip_prefix("nameserver")?;
        server.trim().parse::<IpAddr>().ok()
    });
    servers.map(IpNet::from).filter(|server| !is_special(server))
}

/// The address in a route; `None` for other families.
pub(crate) fn route_ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}
