//! Compares the network namespace of a container with its desired configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage};

use crate::machine_subnets::route_ip;
use crate::namespace;
use crate::observe;
use crate::sandbox::{Interface, Sandbox};
use crate::socket::Socket;
use crate::state::LinkName;

/// A route in the main table.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    /// `None` for a default route.
    destination: Option<IpNet>,
    gateway: Option<IpAddr>,
    interface_index: Option<u32>,
}

/// Describes the repairs that the namespace needs to match `sandbox`, such as "add interface eth0".
/// `mtus` has one entry for each interface. Objects that its programs have added are ignored.
pub(crate) fn missing_parts(
    namespace_fd: &OwnedFd,
    sandbox: &Sandbox,
    mtus: &[u32],
) -> io::Result<Vec<String>> {
    namespace::inside(namespace_fd, || {
        let mut socket = Socket::open()?;
        let links = observe::read_links(&mut socket)?;
        let addresses = observe::read_addresses(&mut socket)?;
        let routes = main_table_routes(&mut socket)?;
        let mut missing = Vec::new();
        for (interface, mtu) in sandbox.interfaces.iter().zip(mtus) {
            let name = LinkName::existing(&interface.name);
            let Some(listed) = links.iter().find(|link| link.name == name) else {
                missing.push(format!("add interface {name}"));
                continue;
            };
            // The bridge of a link is irrelevant here, so no names of bridges are passed.
            let link = observe::parse_link(&listed.message, &BTreeMap::new());
            if !link.is_up || link.mtu != *mtu {
                missing.push(format!("set up interface {name}"));
            }
            for address in interface.all_addresses() {
                if !addresses.contains(&(listed.index, *address)) {
                    missing.push(format!("add {address} to {name}"));
                }
            }
            let wanted = wanted_routes(interface, listed.index);
            let missing_routes = wanted.iter().filter(|route| !routes.contains(route));
            missing.extend(missing_routes.map(|route| describe_route(route, &name)));
        }
        Ok(missing)
    })
}

fn describe_route(route: &Route, interface: &LinkName) -> String {
    let target = route.destination.map_or_else(|| "everywhere".to_owned(), |net| net.to_string());
    match route.gateway {
        Some(gateway) => format!("route {target} by {gateway} through {interface}"),
        None => format!("route {target} through {interface}"),
    }
}

fn wanted_routes(interface: &Interface, index: u32) -> Vec<Route> {
    let route = |destination, gateway| Route { destination, gateway, interface_index: Some(index) };
    let on_link = interface.on_link.iter().map(|subnet| route(Some(subnet.trunc()), None));
    on_link.chain(interface.gateways.iter().map(|gateway| route(None, Some(*gateway)))).collect()
}

fn main_table_routes(socket: &mut Socket) -> io::Result<BTreeSet<Route>> {
    let mut routes = BTreeSet::new();
    for response in socket.dump(RouteNetlinkMessage::GetRoute(RouteMessage::default()))? {
        let RouteNetlinkMessage::NewRoute(route) = response else { continue };
        if route.header.table != RouteHeader::RT_TABLE_MAIN {
            continue;
        }
        let length = route.header.destination_prefix_length;
        let subnet_of = |address| IpNet::new(route_ip(address)?, length).ok();
        let mut parsed = Route::default();
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(address) => parsed.destination = subnet_of(address),
                RouteAttribute::Gateway(address) => parsed.gateway = route_ip(address),
                RouteAttribute::Oif(index) => parsed.interface_index = Some(*index),
                _ => {}
            }
        }
        routes.insert(parsed);
    }
    Ok(routes)
}
