//! Configures the network namespace of a container: interfaces, addresses, routes, kernel
//! parameters.

mod bandwidth;
mod compare;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netlink_packet_route::link::LinkAttribute;

use crate::interface_options::NAME_PLACEHOLDER;
use crate::message::{self, LinkState};
use crate::namespace;
use crate::observe;
use crate::return_path::ReplyRoute;
use crate::sandbox::{Interface, Sandbox};
use crate::socket::{Request, Socket};
use crate::state::LinkName;

pub(crate) use compare::missing_parts;

/// Values of boolean kernel parameters.
const OFF: &str = "0";
const ON: &str = "1";

/// Configures the namespace as `sandbox` describes it. `mtus` has one entry for each interface.
/// `replies` is the route of replies to clients of published ports. Idempotent.
pub(crate) fn set_up(
    namespace: &OwnedFd,
    sandbox: &Sandbox,
    mtus: &[u32],
    replies: ReplyRoute,
) -> io::Result<()> {
    namespace::inside(namespace, || {
        for interface in &sandbox.interfaces {
            set_parameters(interface)?;
        }
        let mut socket = Socket::open()?;
        let links = observe::links(&mut socket)?;
        let mut requests = Vec::new();
        let mut indices = Vec::new();
        // Kernels without IPv6 support reject its addresses.
        let has_ipv6 = std::fs::exists("/proc/sys/net/ipv6")?;
        for (interface, mtu) in sandbox.interfaces.iter().zip(mtus) {
            let name = LinkName::existing(&interface.name);
            let index = links.iter().find(|(_, link, _)| *link == name).map(|(index, ..)| *index);
            let not_found = || io::Error::new(io::ErrorKind::NotFound, interface.name.clone());
            let index = index.ok_or_else(not_found)?;
            indices.push(index);
            let added = requests_for(interface, index, *mtu, replies);
            requests.extend(added.into_iter().filter(|request| has_ipv6 || !request.is_ipv6()));
        }
        // The bandwidth is limited before any interface is up, so that no packet evades the limit.
        let mtu = mtus.iter().copied().max().unwrap_or_default();
        bandwidth::limit(&mut socket, sandbox.bandwidth, &indices, mtu)?;
        execute_additions(&mut socket, &requests)
    })
}

/// Executes requests that add objects. An object that already exists is not an error.
fn execute_additions(socket: &mut Socket, requests: &[Request]) -> io::Result<()> {
    let mut errors = socket.execute(requests)?.into_iter().map(|(_, errno)| errno);
    let error = errors.find(|errno| *errno != rustix::io::Errno::EXIST);
    error.map_or(Ok(()), |errno| Err(errno.into()))
}

/// Removes macvlan and ipvlan interfaces. A veth interface disappears with its host side instead.
pub(crate) fn remove(namespace: &OwnedFd, interfaces: &[&Interface]) -> io::Result<()> {
    let names = interfaces.iter().map(|interface| LinkName::existing(&interface.name));
    let requests: Vec<Request> = names.map(|name| message::delete_link(&name)).collect();
    // Rejections are ignored, because a program of the container may have removed an interface.
    namespace::inside(namespace, || Socket::open()?.execute(&requests).map(drop))
}

fn requests_for(interface: &Interface, index: u32, mtu: u32, replies: ReplyRoute) -> Vec<Request> {
    let mut requests = vec![message::set_link(index, vec![LinkAttribute::Mtu(mtu)], LinkState::Up)];
    let addresses = interface.all_addresses();
    requests.extend(addresses.map(|address| message::add_address(index, *address)));
    let on_link = interface.on_link.iter();
    requests.extend(on_link.map(|subnet| message::add_route(index, *subnet, None)));
    for gateway in &interface.gateways {
        let default_route = match gateway {
            IpAddr::V4(_) => IpNet::V4(Ipv4Net::new(Ipv4Addr::UNSPECIFIED, 0).expect("0 fits")),
            IpAddr::V6(_) => IpNet::V6(Ipv6Net::new(Ipv6Addr::UNSPECIFIED, 0).expect("0 fits")),
        };
        requests.push(message::add_route(index, default_route, Some(*gateway)));
    }
    for gateway in &interface.mesh_gateways {
        if interface.address(gateway.is_ipv4()).is_some() {
            requests.extend(message::route_replies(index, *gateway, replies, mtu));
        }
    }
    requests
}

/// Sets the kernel parameters of an interface. The calling thread must be in the container's
/// namespace, to which `/proc/sys/net` then refers.
fn set_parameters(interface: &Interface) -> io::Result<()> {
    let name = &interface.name;
    let set = |path: &str, value: &str| match std::fs::write(path, value) {
        // A kernel without IPv6 has none of its parameters.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let has_ipv6 = interface.all_addresses().any(|address| address.addr().is_ipv6());
    // No autoconfigured addresses, as in Docker.
    set(&format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), if has_ipv6 { OFF } else { ON })?;
    if has_ipv6 {
        // Duplicate address detection is useless: addresses are unique, and no node would answer.
        set(&format!("/proc/sys/net/ipv6/conf/{name}/accept_dad"), OFF)?;
        set(&format!("/proc/sys/net/ipv6/conf/{name}/accept_ra"), OFF)?;
    }
    if interface.is_ingress {
        // Clients of published ports have any address, so the reverse path filter would drop them.
        set(&format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), OFF)?;
        set("/proc/sys/net/ipv4/conf/all/rp_filter", OFF)?;
    }
    for (path, value) in &interface.sysctls {
        let path = format!("/proc/sys/net/{}", path.replace(NAME_PLACEHOLDER, name));
        let written = std::fs::write(&path, value);
        written.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
    }
    Ok(())
}
