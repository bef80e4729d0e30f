//! Network interfaces of this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::address::InterfaceAddress;

/// All addresses of all interfaces, except for container bridges that have a custom name. Callers
/// recognize the other container bridges by their names.
pub(crate) fn interface_addresses() -> std::io::Result<Vec<InterfaceAddress>> {
    let entries = worker::machine_addresses()?.into_iter();
    Ok(entries.map(|(interface, address)| InterfaceAddress { address, interface }).collect())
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
