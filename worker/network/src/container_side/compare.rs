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

/// Destination (`None` for a default route), gateway and interface index in the main table.
type Route = (Option<IpNet>, Option<IpAddr>, u32);

/// Describes each interface, address and route of `sandbox` that the namespace lacks. `mtus` has
/// one entry for each interface. Objects that programs of the container have added are ignored.
pub(crate) fn missing_parts(
    namespace: &OwnedFd,
    sandbox: &Sandbox,
    mtus: &[u32],
) -> io::Result<Vec<String>> {
    namespace::inside(namespace, || {
        let mut socket = Socket::open()?;
        let links = observe::links(&mut socket)?;
        let addresses = observe::addresses(&mut socket)?;
        let routes = routes(&mut socket)?;
        let mut missing = Vec::new();
        for (interface, mtu) in sandbox.interfaces.iter().zip(mtus) {
            let name = LinkName::existing(&interface.name);
            let Some((index, _, message)) = links.iter().find(|(_, link, _)| *link == name) else {
                missing.push(format!("add interface {name}"));
                continue;
            };
            let no_bridge_names = BTreeMap::new();
            let link = observe::link(message, &no_bridge_names);
            if !link.is_up || link.mtu != *mtu {
                missing.push(format!("set up interface {name}"));
            }
            let is_missing = |address: &&IpNet| !addresses.contains(&(*index, **address));
            let absent = interface.all_addresses().filter(is_missing);
            missing.extend(absent.map(|address| format!("add {address} to {name}")));
            let wanted = wanted_routes(interface, *index);
            let absent = wanted.into_iter().filter(|route| !routes.contains(route));
            missing.extend(absent.map(|(destination, gateway, _)| {
                let destination =
                    destination.map_or_else(|| "everywhere".to_owned(), |net| net.to_string());
                match gateway {
                    Some(gateway) => format!("route {destination} by {gateway} through {name}"),
                    None => format!("route {destination} through {name}"),
                }
            }));
        }
        Ok(missing)
    })
}

fn wanted_routes(interface: &Interface, index: u32) -> Vec<Route> {
    let on_link = interface.on_link.iter().map(|subnet| (Some(subnet.trunc()), None, index));
    let gateways = interface.gateways.iter();
    let default_routes = gateways.map(|gateway| (None, Some(*gateway), index));
    on_link.chain(default_routes).collect()
}

fn routes(socket: &mut Socket) -> io::Result<BTreeSet<Route>> {
    let mut routes = BTreeSet::new();
    for response in socket.dump(RouteNetlinkMessage::GetRoute(RouteMessage::default()))? {
        let RouteNetlinkMessage::NewRoute(route) = response else { continue };
        if route.header.table != RouteHeader::RT_TABLE_MAIN {
            continue;
        }
        let mut destination = None;
        let mut gateway = None;
        let mut index = 0;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(address) => destination = route_ip(address),
                RouteAttribute::Gateway(address) => gateway = route_ip(address),
                RouteAttribute::Oif(oif) => index = *oif,
                _ => {}
            }
        }
        let prefix = route.header.destination_prefix_length;
        let destination = destination.and_then(|address| IpNet::new(address, prefix).ok());
        routes.insert((destination, gateway, index));
    }
    Ok(routes)
}
