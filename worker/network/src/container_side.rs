//! Configures the network namespace of a container: interfaces, addresses, routes, kernel
//! parameters.

mod bandwidth;
mod compare;

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netlink_packet_route::link::LinkAttribute;
use rustix::io::Errno;

use crate::interface_options::NAME_PLACEHOLDER;
use crate::message::{self, LinkState};
use crate::namespace;
use crate::observe;
use crate::return_path::{self, ReplyRoute};
use crate::sandbox::{Interface, Sandbox};
use crate::socket::{Request, Socket};
use crate::state::LinkName;

pub(crate) use compare::missing_parts;

/// Values of boolean kernel parameters.
const OFF: &str = "0";
const ON: &str = "1";

/// Configures the namespace as `sandbox` describes it. `mtus` has one entry for each interface.
/// Replies to clients of published ports return to the routing mesh on `reply_route`. Idempotent.
pub(crate) fn set_up(
    namespace_fd: &OwnedFd,
    sandbox: &Sandbox,
    mtus: &[u32],
    reply_route: ReplyRoute,
) -> io::Result<()> {
    namespace::inside(namespace_fd, || {
        for interface in &sandbox.interfaces {
            set_parameters(interface)?;
        }
        let mut socket = Socket::open()?;
        let links = observe::read_links(&mut socket)?;
        let mut requests: Vec<Request> = Vec::new();
        let mut indices = Vec::new();
        // Kernels without IPv6 support reject its addresses.
        let kernel_has_ipv6 = std::fs::exists("/proc/sys/net/ipv6")?;
        for (interface, mtu) in sandbox.interfaces.iter().zip(mtus) {
            let name = LinkName::existing(&interface.name);
            let Some(link) = links.iter().find(|link| link.name == name) else {
                return Err(io::Error::new(io::ErrorKind::NotFound, interface.name.clone()));
            };
            indices.push(link.index);
            requests.extend(requests_for(interface, link.index, *mtu, reply_route));
            if let Some(source) = interface.ipv4().filter(|_| interface.is_ingress) {
                let task = return_path::addresses_of(sandbox).all;
                requests.extend(message::show_arrivals(link.index, source, &task));
            }
        }
        requests.retain(|request| kernel_has_ipv6 || !request.is_ipv6());
        // The bandwidth is limited before any interface is up, so that no packet evades the limit.
        let largest_mtu = mtus.iter().copied().max().unwrap_or_default();
        bandwidth::limit(&mut socket, sandbox.bandwidth, &indices, largest_mtu)?;
        execute_additions(&mut socket, &requests)
    })
}

/// Executes requests that add objects. An object that already exists is not an error.
fn execute_additions(socket: &mut Socket, requests: &[Request]) -> io::Result<()> {
    match socket.execute(requests)?.into_iter().find(|(_, errno)| *errno != Errno::EXIST) {
        Some((_, errno)) => Err(errno.into()),
        None => Ok(()),
    }
}

/// Removes macvlan and ipvlan interfaces. A veth interface disappears with its host side instead.
pub(crate) fn remove(namespace_fd: &OwnedFd, interfaces: &[&Interface]) -> io::Result<()> {
    let names = interfaces.iter().map(|interface| LinkName::existing(&interface.name));
    let requests: Vec<Request> = names.map(|name| message::delete_link(&name)).collect();
    // Rejections are ignored, because a program of the container may have removed an interface.
    namespace::inside(namespace_fd, || Socket::open()?.execute(&requests).map(drop))
}

fn requests_for(interface: &Interface, index: u32, mtu: u32, route: ReplyRoute) -> Vec<Request> {
    let mut requests = vec![message::set_link(index, vec![LinkAttribute::Mtu(mtu)], LinkState::Up)];
    let addresses = interface.all_addresses();
    requests.extend(addresses.map(|address| message::add_address(index, *address)));
    let on_link = interface.on_link.iter();
    requests.extend(on_link.map(|subnet| message::add_route(index, *subnet, None)));
    for gateway in &interface.gateways {
        // The default subnet of each family is 0.0.0.0/0 or ::/0.
        let default_route = match gateway {
            IpAddr::V4(_) => IpNet::V4(Ipv4Net::default()),
            IpAddr::V6(_) => IpNet::V6(Ipv6Net::default()),
        };
        requests.push(message::add_route(index, default_route, Some(*gateway)));
    }
    for gateway in &interface.mesh_gateways {
        let has_family = |address: &IpNet| address.addr().is_ipv4() == gateway.is_ipv4();
        if interface.addresses.iter().any(has_family) {
            requests.extend(message::route_replies(index, *gateway, route, mtu));
        }
    }
    requests
}

/// Sets the kernel parameters of an interface. The calling thread must be in the container's
/// namespace, to which `/proc/sys/net` then refers.
fn set_parameters(interface: &Interface) -> io::Result<()> {
    let name = &interface.name;
    // A kernel without IPv6 has none of its parameters.
    let set = |path: &str, value: &str| files::optional(std::fs::write(path, value)).map(drop);
    let has_ipv6 = interface.all_addresses().any(|address| address.addr().is_ipv6());
    // As in Docker, an interface without an IPv6 address must not configure one by itself.
    set(&format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), if has_ipv6 { OFF } else { ON })?;
    if has_ipv6 {
        // Addresses are unique and static: duplicate detection and router advertisements are off.
        set(&format!("/proc/sys/net/ipv6/conf/{name}/accept_dad"), OFF)?;
        set(&format!("/proc/sys/net/ipv6/conf/{name}/accept_ra"), OFF)?;
    }
    if interface.is_ingress {
        // The reverse path filter would drop clients of published ports, which have any address.
        // The kernel uses the larger of the values of the interface and of `all`.
        set(&format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), OFF)?;
        set("/proc/sys/net/ipv4/conf/all/rp_filter", OFF)?;
        // A reply can leave through another interface, whose gateway only answers ARP from its subnet.
        set("/proc/sys/net/ipv4/conf/all/arp_announce", ON)?;
    }
    // Unlike above, a missing parameter is an error, because the user has requested it.
    for (pattern, value) in &interface.sysctls {
        let path = format!("/proc/sys/net/{}", pattern.replace(NAME_PLACEHOLDER, name));
        let written = std::fs::write(&path, value);
        written.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
    }
    Ok(())
}
