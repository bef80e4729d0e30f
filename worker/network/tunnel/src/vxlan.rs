//! Outer header of a frame inside a tunnel: IPv4, UDP and VXLAN (RFC 7348).

use std::net::Ipv4Addr;

use crate::VXLAN_PORT;
use crate::frame::{checksum_of, sum};

/// IPv4 without options, UDP, VXLAN.
pub(crate) const HEADER_LEN: usize = 20 + 8 + 8;

/// First byte of a VXLAN header with a network identifier.
const FLAG_VNI: u8 = 0x08;

/// First byte of an IPv4 header without options: version 4, and five words of 32 bits.
const VERSION_AND_HEADER_LEN: u8 = 0x45;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;
const PROTOCOL_UDP: u8 = 17;

/// Writes the header before a frame; `packet` starts with room for it. `flow` is a hash of the
/// frame's headers.
pub(crate) fn write(packet: &mut [u8], from: Ipv4Addr, to: Ipv4Addr, vni: u32, flow: u16) {
    let total = u16::try_from(packet.len()).expect("the caller has checked the length");
    let (ip, rest) = packet.split_at_mut(20);
    ip.fill(0);
    ip[0] = VERSION_AND_HEADER_LEN;
    ip[6] = DONT_FRAGMENT;
    ip[8] = TTL;
    ip[9] = PROTOCOL_UDP;
    ip[2..4].copy_from_slice(&total.to_be_bytes());
    ip[12..16].copy_from_slice(&from.octets());
    ip[16..20].copy_from_slice(&to.octets());
    let checksum = checksum_of(sum(0, ip));
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    // The source port is the flow hash, in the dynamic range from 0xc000 (RFC 7348 section 5). The
    // tunnel authenticates the content, so the UDP checksum can be zero.
    rest[0..2].copy_from_slice(&(flow | 0xc000).to_be_bytes());
    rest[2..4].copy_from_slice(&VXLAN_PORT.to_be_bytes());
    rest[4..6].copy_from_slice(&(total - 20).to_be_bytes());
    rest[6..8].copy_from_slice(&[0, 0]);
    rest[8..12].copy_from_slice(&[FLAG_VNI, 0, 0, 0]);
    rest[12..16].copy_from_slice(&(vni << 8).to_be_bytes());
}

/// Content of a decrypted packet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VxlanPacket {
    pub(crate) from: Ipv4Addr,
    pub(crate) to: Ipv4Addr,
    pub(crate) vni: u32,
    /// Start of the frame.
    pub(crate) offset: usize,
}

/// Parses the header; `None` if the packet is not VXLAN over IPv4.
pub(crate) fn read(packet: &[u8]) -> Option<VxlanPacket> {
    let header_len = usize::from(packet.first()? & 15) * 4;
    let ip = packet.get(..header_len)?;
    if ip.len() < 20 || ip[0] >> 4 != 4 || ip[9] != PROTOCOL_UDP {
        return None;
    }
    // Fragments are rejected: nodes send none, because packets fit the measured path MTU.
    // These bits are the flag "more fragments" and the fragment offset.
    if ip[6] & 0x3f != 0 || ip[7] != 0 {
        return None;
    }
    // The UDP header, followed by the VXLAN header.
    let udp = packet.get(header_len..header_len + 16)?;
    if udp[2..4] != VXLAN_PORT.to_be_bytes() || udp[8] & FLAG_VNI == 0 {
        return None;
    }
    let address = |at: usize| Ipv4Addr::new(ip[at], ip[at + 1], ip[at + 2], ip[at + 3]);
    Some(VxlanPacket {
        from: address(12),
        to: address(16),
        vni: u32::from_be_bytes([0, udp[12], udp[13], udp[14]]),
        offset: header_len + 16,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn attributes_roundtrip() {
        let from = crate::tunnel_address(1);
        let to = crate::tunnel_address(2);
        let mut packet = vec![0; HEADER_LEN + 60];
        let flow = 7;
        write(&mut packet, from, to, 4097, flow);
        let expected = VxlanPacket { from, to, vni: 4097, offset: HEADER_LEN };
        assert_eq!(read(&packet), Some(expected));
        assert_eq!(checksum_of(sum(0, &packet[..20])), 0, "the checksum sums to zero");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&bytes);
        }
    }
}
