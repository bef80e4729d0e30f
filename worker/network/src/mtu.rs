//! The MTU of each network, and the choice of the addresses between two nodes on which it depends.

use std::net::IpAddr;

/// MTU of an unknown device.
pub(crate) const MTU_DEFAULT: u32 = 1500;

/// Smallest MTU that IPv6 allows (RFC 8200, 5).
pub(crate) const MTU_MIN: u32 = 1280;

/// Largest MTU of bridges and veth devices. The loopback interface has one byte more.
const MTU_MAX: u32 = 65_535;

/// Bytes VXLAN adds over IPv4: outer IP 20, UDP 8, VXLAN 8, inner Ethernet 14.
pub(crate) const VXLAN_IPV4_BYTES: u32 = 50;

/// The same over IPv6, whose header has 40 bytes.
const VXLAN_IPV6_BYTES: u32 = 70;

/// Bytes WireGuard adds over IPv4: outer IP 20, UDP 8, header 16, tag 16.
const WIREGUARD_IPV4_BYTES: u32 = 60;

/// The same over IPv6.
const WIREGUARD_IPV6_BYTES: u32 = 80;

/// The network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Underlay {
    /// Smallest path MTU to any peer.
    pub(crate) mtu: u32,
    /// Whether a peer is reached over IPv6.
    pub(crate) has_ipv6: bool,
}

impl Default for Underlay {
    fn default() -> Self {
        Self { mtu: MTU_DEFAULT, has_ipv6: false }
    }
}

impl Underlay {
    /// MTU of an overlay network, at most the `requested` one. It is raised to the minimum of IPv6
    /// if the path allows that, although full packets are then fragmented.
    pub(crate) fn overlay_mtu(self, is_encrypted: bool, requested: Option<u32>) -> u32 {
        let floor = MTU_MIN.min(self.mtu);
        let largest = self.payload_bytes_max(is_encrypted).max(floor);
        requested.map_or(largest, |requested| requested.min(largest))
    }

    /// Size of the largest packet of a container that reaches other nodes in one piece. Inside of
    /// WireGuard, VXLAN always uses IPv4.
    pub(crate) fn payload_bytes_max(self, is_encrypted: bool) -> u32 {
        let header_bytes = match (is_encrypted, self.has_ipv6) {
            (false, false) => VXLAN_IPV4_BYTES,
            (false, true) => VXLAN_IPV6_BYTES,
            (true, false) => WIREGUARD_IPV4_BYTES + VXLAN_IPV4_BYTES,
            (true, true) => WIREGUARD_IPV6_BYTES + VXLAN_IPV4_BYTES,
        };
        self.mtu.saturating_sub(header_bytes)
    }
}

/// The smallest of these MTUs of devices and routes, at most [`MTU_MAX`]; without any, the default.
pub(crate) fn smallest_mtu(mtus: impl Iterator<Item = u32>) -> u32 {
    mtus.min().map_or(MTU_DEFAULT, |mtu| mtu.min(MTU_MAX))
}

/// Returns the local and the remote address for packets to another node. Prefers IPv4, which has
/// the smaller header.
#[must_use]
pub fn path(own_addresses: &[IpAddr], peer_addresses: &[IpAddr]) -> Option<(IpAddr, IpAddr)> {
    let pair = |has_family: fn(&IpAddr) -> bool| {
        let pick = |addresses: &[IpAddr]| addresses.iter().copied().find(has_family);
        pick(own_addresses).zip(pick(peer_addresses))
    };
    pair(IpAddr::is_ipv4).or_else(|| pair(IpAddr::is_ipv6))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mtu_excludes_headers() {
        for (mtu, has_ipv6, is_encrypted, requested, expected) in [
            (1500, false, false, None, 1450),
            (1500, true, false, None, 1430),
            (1500, false, true, None, 1390),
            (1500, true, true, None, 1370),
            (9000, false, false, None, 8950),
            (1500, false, false, Some(1400), 1400),
            (1500, false, false, Some(9000), 1450),
            // Not below IPv6's minimum, as far as the device permits.
            (1300, true, true, None, 1280),
            (1000, false, false, None, 1000),
        ] {
            let underlay = Underlay { mtu, has_ipv6 };
            let found = underlay.overlay_mtu(is_encrypted, requested);
            assert_eq!(found, expected, "{underlay:?} {is_encrypted} {requested:?}");
        }
    }

    #[test]
    fn paths_use_one_address_family() {
        let list = |text: &str| -> Vec<IpAddr> {
            text.split_ascii_whitespace().map(|word| word.parse().unwrap()).collect()
        };
        for (own, peer, expected) in [
            ("10.0.0.1", "10.0.0.2", Some("10.0.0.1 10.0.0.2")),
            ("fd00::1 10.0.0.1", "fd00::2 10.0.0.2", Some("10.0.0.1 10.0.0.2")),
            ("fd00::1 10.0.0.1", "fd00::2", Some("fd00::1 fd00::2")),
            ("10.0.0.1", "fd00::2", None),
            ("", "10.0.0.2", None),
        ] {
            let found = path(&list(own), &list(peer));
            let expected = expected.map(list).map(|pair| (pair[0], pair[1]));
            assert_eq!(found, expected, "{own} to {peer}");
        }
    }
}
