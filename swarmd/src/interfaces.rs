//! Network interfaces of this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::address::InterfaceAddress;

/// All addresses of all interfaces, except for the bridges of containers that users have named.
pub(crate) fn interface_addresses() -> std::io::Result<Vec<InterfaceAddress>> {
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.retain(|interface| !is_named_bridge(&interface.name));
    let address = |interface: if_addrs::Interface| InterfaceAddress {
        address: interface.ip(),
        interface: interface.name,
    };
    Ok(interfaces.into_iter().map(address).collect())
}

/// Whether an interface is a container bridge whose name a user has chosen. The name does not
/// reveal such a bridge, so the worker marks it with an interface group.
fn is_named_bridge(name: &str) -> bool {
    let group = std::fs::read_to_string(format!("/sys/class/net/{name}/netdev_group"));
    group.is_ok_and(|group| group.trim().parse() == Ok(worker::NAMED_BRIDGE_GROUP))
}

/// The source address for connections to `remote`. Sends no packets.
pub(crate) fn source_address(remote: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_address_is_its_own_source() {
        let all = interface_addresses().unwrap();
        assert!(
            all.iter().any(|entry| entry.interface == "lo" && entry.address.is_loopback()),
            "{all:?}"
        );
        assert_eq!(
            source_address("127.0.0.1:1".parse().unwrap()).unwrap(),
            IpAddr::from([127, 0, 0, 1])
        );
    }
}
