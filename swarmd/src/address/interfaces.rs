//! Network interfaces of this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use worker::AddressWatch;

use crate::address::InterfaceAddress;

/// All addresses of all interfaces, except for container bridges that have a custom name. Callers
/// recognize the other container bridges by their names.
pub(crate) fn interface_addresses() -> std::io::Result<Vec<InterfaceAddress>> {
    let entries = worker::machine_addresses()?.into_iter();
    Ok(entries.map(|(interface, address)| InterfaceAddress { address, interface }).collect())
}

/// The result of [`interface_addresses`], which is only listed again after a change. An idle daemon
/// would otherwise keep 2 MiB of code for netlink in its memory.
#[derive(Default)]
pub(crate) struct KnownAddresses(Option<(AddressWatch, Vec<InterfaceAddress>)>);

impl KnownAddresses {
    /// Empty if the interfaces cannot be listed. The next call then tries again.
    pub(crate) fn current(&mut self) -> &[InterfaceAddress] {
        if self.0.as_ref().is_none_or(|(watch, _)| watch.has_changed()) {
            // The watch starts first, so that it also notices a change during the listing.
            let read = AddressWatch::open().and_then(|watch| Ok((watch, interface_addresses()?)));
            self.0 = read.ok();
        }
        self.0.as_ref().map_or(&[], |(_, addresses)| addresses)
    }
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
    fn known_addresses_follow_each_kind_of_change() {
        if !test_machine::has_namespaces() {
            return;
        }
        let machine = test_machine::Namespace::new().unwrap();
        machine.ip("link add eth0 type veth peer name eth1").unwrap();
        let mut known = KnownAddresses::default();
        for (change, expected) in [
            ("addr add 192.0.2.1/24 dev eth0", "eth0 192.0.2.1"),
            ("link set eth0 name wan", "wan 192.0.2.1"),
            ("addr del 192.0.2.1/24 dev wan", ""),
            ("addr add 2001:db8::1/64 dev wan", "wan 2001:db8::1"),
            ("link set wan name lan", "lan 2001:db8::1"),
            ("link del lan", ""),
        ] {
            machine.ip(change).unwrap();
            let listed = machine.inside(|| Ok(known.current().to_vec())).unwrap();
            let others = listed.iter().filter(|entry| entry.interface != "lo");
            let texts: Vec<_> =
                others.map(|entry| format!("{} {}", entry.interface, entry.address)).collect();
            assert_eq!(texts.join(", "), expected, "after `ip {change}`");
        }
    }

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
