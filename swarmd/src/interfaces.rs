//! Network interfaces of this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::address::InterfaceAddress;

/// All addresses of all interfaces, except for container bridges that have a custom name. Callers
/// recognize the other container bridges by their names.
pub(crate) fn interface_addresses() -> std::io::Result<Vec<InterfaceAddress>> {
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.retain(|interface| !is_named_bridge(&interface.name));
    let entries = interfaces
        .into_iter()
        .map(|entry| InterfaceAddress { address: entry.ip(), interface: entry.name });
    Ok(entries.collect())
}

/// Whether an interface is a container bridge with a custom name, which the worker marks with an
/// interface group. If the group cannot be read, it is not.
fn is_named_bridge(name: &str) -> bool {
    std::fs::read_to_string(format!("/sys/class/net/{name}/netdev_group"))
        .is_ok_and(|group| group.trim().parse() == Ok(worker::NAMED_BRIDGE_GROUP))
}

/// The source address for connections to `remote`. Connecting a UDP socket only selects the route.
pub(crate) fn source_address(remote: SocketAddr) -> std::io::Result<IpAddr> {
    let unspecified: IpAddr = match remote {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((unspecified, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_address_is_listed_and_is_its_own_source() {
        let all = interface_addresses().unwrap();
        let has_loopback =
            all.iter().any(|entry| entry.interface == "lo" && entry.address.is_loopback());
        assert!(has_loopback, "{all:?}");
        let source = source_address("127.0.0.1:1".parse().unwrap()).unwrap();
        assert_eq!(source, IpAddr::from([127, 0, 0, 1]));
    }
}
