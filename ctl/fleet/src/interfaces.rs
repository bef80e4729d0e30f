//! The addresses of a machine, which show whether SSH has reached it through a VPN.

use std::net::IpAddr;

use types::node::is_public;

/// Name prefixes of the interfaces of VPNs. Those that carry Ethernet have no other mark.
const VPN_PREFIXES: [&str; 6] = ["tailscale", "tap", "tun", "vpn", "wg", "zt"];
/// Name prefixes of point-to-point interfaces that lead to the provider: PPPoE and OpenVZ.
const UPLINK_PREFIXES: [&str; 2] = ["ppp", "venet"];

#[derive(Clone, Debug, Default)]
pub(crate) struct Interfaces {
    /// The lasting addresses, each after the name of its interface.
    addresses: Vec<(String, IpAddr)>,
    /// The names of the point-to-point interfaces, such as those of WireGuard and OpenVPN.
    pub(crate) tunnels: Vec<String>,
}

impl Interfaces {
    /// Adds a fact such as `eth0 203.0.113.1`. An invalid one is ignored.
    pub(crate) fn add_address(&mut self, fact: &str) {
        if let Some((name, text)) = fact.split_once(' ')
            && let Ok(address) = text.parse()
        {
            self.addresses.push((name.to_owned(), address));
        }
    }

    /// The public address of the machine, if its address `reached` belongs to a VPN.
    pub(crate) fn public_beside_vpn(&self, reached: IpAddr) -> Option<IpAddr> {
        // Tailscale and NetBird use 100.64.0.0/10, whatever their interface is called.
        let has_vpn_range =
            matches!(reached, IpAddr::V4(ip) if matches!(ip.octets(), [100, 64..128, ..]));
        let is_on_vpn =
            |(name, address): &(String, IpAddr)| *address == reached && self.is_vpn(name);
        if !has_vpn_range && !self.addresses.iter().any(is_on_vpn) {
            return None;
        }
        let usable = self.addresses.iter().filter(|(name, address)| {
            // A home network has public IPv6 addresses too, but they change and its router blocks them.
            let is_at_home = address.is_ipv6() && self.has_private_ipv4(name);
            is_public(*address) && name != "lo" && !self.is_vpn(name) && !is_at_home
        });
        usable.map(|(_, address)| *address).min_by_key(IpAddr::is_ipv6)
    }

    fn is_vpn(&self, name: &str) -> bool {
        let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        let is_tunnel = self.tunnels.iter().any(|tunnel| tunnel == name);
        has_prefix(&VPN_PREFIXES) || (is_tunnel && !has_prefix(&UPLINK_PREFIXES))
    }

    fn has_private_ipv4(&self, interface: &str) -> bool {
        self.addresses.iter().any(|(name, address)| {
            name == interface && matches!(address, IpAddr::V4(ip) if ip.is_private())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_address_only_replaces_that_of_a_vpn() {
        // SSH has reached the first address.
        for (facts, expected) in [
            ("tailscale0 100.64.0.1,eth0 2001:db8::1,eth0 203.0.113.1", Some("203.0.113.1")),
            ("tailscale0 fd7a:115c:a1e0::1,eth0 203.0.113.1", Some("203.0.113.1")),
            ("other 100.127.0.1,eth0 203.0.113.1,eth0 203.0.113.2", Some("203.0.113.1")),
            ("office 10.8.0.1,office 2001:db8::8,ppp0 203.0.113.1", Some("203.0.113.1")),
            ("ztabc 10.8.0.1,lo 192.0.2.1,eth0 2001:db8::1", Some("2001:db8::1")),
            ("wg0 10.8.0.1,eth0 192.168.1.2,eth0 2001:db8::1", None),
            ("wg0 10.8.0.1,wg0 2001:db8::8,eth0 invalid", None),
            ("eth1 10.0.0.1,eth0 203.0.113.1,wg0 10.8.0.1", None),
            ("eth0 203.0.113.2,eth0 203.0.113.1,wg0 10.8.0.1", None),
        ] {
            let tunnels = vec!["office".to_owned(), "ppp0".to_owned()];
            let mut interfaces = Interfaces { tunnels, ..Interfaces::default() };
            for fact in facts.split(',') {
                interfaces.add_address(fact);
            }
            let found = interfaces.public_beside_vpn(interfaces.addresses[0].1);
            assert_eq!(found.map(|address| address.to_string()).as_deref(), expected, "{facts}");
        }
    }
}
