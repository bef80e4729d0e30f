//! The packets inside of the tunnel that only a mesh has: probes, and those of the nodes themselves.
//!
//! All are IPv4 packets between [`tunnel_address`]es. WireGuard proves which peer has sent one, and
//! its addresses say whether that peer is only a relay:
//!
//! ```text
//! peer   source   destination   at node 1
//! 2      2        1             delivered
//! 2      2        3             forwarded to node 3, on the direct path
//! 2      3        1             delivered if node 2 is a relay, otherwise dropped
//! 2      3        4             dropped, so no packet is forwarded twice
//! ```

use std::net::Ipv4Addr;

use types::network::{GOSSIP_PORT, IMAGE_PORT, TUNNEL_NETWORK};

use crate::frame::{IPV4_HEADER_LEN, TCP_FLAGS_AT};
use crate::path::Traffic;
use crate::tunnel_address;

/// MTU of the mesh device. With the headers of WireGuard, its packets fit into all common lines.
pub(crate) const MTU: u16 = 1280;

/// First byte of an IPv4 header without options: version 4, and five words of 32 bits.
const VERSION_AND_HEADER_LEN: u8 = 0x45;
const PROTOCOL_AT: usize = 9;
const PROTOCOL_TCP: u8 = 6;
const PROTOCOL_UDP: u8 = 17;
/// A number that RFC 3692 reserves for experiments.
const PROTOCOL_PROBE: u8 = 253;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;

/// The only byte in a probe after its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Request = 1,
    Answer = 2,
}

impl Probe {
    /// The packet between the nodes with these indices. No kernel sees it, so it has no checksum.
    pub(crate) fn packet(self, from: u32, to: u32) -> [u8; IPV4_HEADER_LEN + 1] {
        let mut packet = [0; IPV4_HEADER_LEN + 1];
        packet[0] = VERSION_AND_HEADER_LEN;
        packet[3] = IPV4_HEADER_LEN as u8 + 1; // The total length.
        packet[PROTOCOL_AT] = PROTOCOL_PROBE;
        packet[12..16].copy_from_slice(&tunnel_address(from).octets());
        packet[16..20].copy_from_slice(&tunnel_address(to).octets());
        packet[IPV4_HEADER_LEN] = self as u8;
        packet
    }

    pub(crate) fn parse(packet: &[u8]) -> Option<Self> {
        let kind =
            *packet.get(IPV4_HEADER_LEN).filter(|_| packet[PROTOCOL_AT] == PROTOCOL_PROBE)?;
        [Self::Request, Self::Answer].into_iter().find(|probe| *probe as u8 == kind)
    }
}

/// The indices of the nodes that are the source and the destination of a packet.
pub(crate) fn nodes(packet: &[u8]) -> Option<(u32, u32)> {
    let header = packet.first_chunk::<IPV4_HEADER_LEN>()?;
    let index_at = |at: usize| {
        let address = Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
        address.to_bits().checked_sub(TUNNEL_NETWORK)
    };
    index_at(12).zip(index_at(16)).filter(|_| header[0] == VERSION_AND_HEADER_LEN)
}

pub(crate) fn traffic(packet: &[u8]) -> Traffic {
    let is_udp = packet.get(PROTOCOL_AT) == Some(&PROTOCOL_UDP);
    if is_udp && is_admitted(packet) { Traffic::Gossip } else { Traffic::Other }
}

/// Whether a packet may enter the node: gossip, or a part of a connection to the port for nodes at
/// either end. The mesh thus opens no other port, whatever the firewall of the machine admits.
pub(crate) fn is_admitted(packet: &[u8]) -> bool {
    let Some((header, content)) = packet.split_first_chunk::<IPV4_HEADER_LEN>() else {
        return false;
    };
    // The flag "more fragments" and the offset. Only the first fragment would have ports.
    let is_fragment = header[6] & 0x3f != 0 || header[7] != 0;
    let Some(&[a, b, c, d]) = content.first_chunk().filter(|_| !is_fragment) else { return false };
    let source_port = u16::from_be_bytes([a, b]);
    let destination_port = u16::from_be_bytes([c, d]);
    match header[PROTOCOL_AT] {
        PROTOCOL_UDP => destination_port == GOSSIP_PORT,
        PROTOCOL_TCP => {
            let flags = content.get(TCP_FLAGS_AT);
            let is_reply = flags.is_some_and(|flags| flags & (TCP_SYN | TCP_ACK) != TCP_SYN);
            destination_port == IMAGE_PORT || (source_port == IMAGE_PORT && is_reply)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn probes_roundtrip() {
        for probe in [Probe::Request, Probe::Answer] {
            let packet = probe.packet(7, 300);
            assert_eq!((Probe::parse(&packet), nodes(&packet)), (Some(probe), Some((7, 300))));
        }
    }

    #[test]
    fn only_the_port_for_nodes_is_admitted() {
        for (protocol, source, destination, flags, expected) in [
            (PROTOCOL_UDP, 7946_u16, 7946_u16, 0, true),
            (PROTOCOL_UDP, 7946, 53, 0, false),
            (PROTOCOL_TCP, 40_000, 7946, TCP_SYN, true),
            (PROTOCOL_TCP, 7946, 40_000, TCP_SYN | TCP_ACK, true),
            (PROTOCOL_TCP, 7946, 22, TCP_SYN, false),
            (PROTOCOL_TCP, 40_000, 22, TCP_ACK, false),
            (PROTOCOL_PROBE, 7946, 7946, 0, false),
        ] {
            let mut packet = [0; 2 * IPV4_HEADER_LEN];
            packet[PROTOCOL_AT] = protocol;
            let ports = [source.to_be_bytes(), destination.to_be_bytes()].concat();
            packet[IPV4_HEADER_LEN..][..ports.len()].copy_from_slice(&ports);
            packet[IPV4_HEADER_LEN + TCP_FLAGS_AT] = flags;
            assert_eq!(is_admitted(&packet), expected, "{protocol} {source} {destination}");
            assert_eq!(traffic(&packet) == Traffic::Gossip, expected && protocol == PROTOCOL_UDP);
            packet[7] = 1; // The offset of a fragment.
            assert!(!is_admitted(&packet));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = (nodes(&bytes), Probe::parse(&bytes), is_admitted(&bytes));
        }
    }
}
