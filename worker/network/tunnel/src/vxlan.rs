//! Outer header of a frame inside a tunnel: IPv4, UDP and VXLAN (RFC 7348).

use std::net::Ipv4Addr;

use crate::VXLAN_PORT;
use crate::frame::{IPV4_HEADER_LEN, checksum_of, sum};

const UDP_LEN: usize = 8;
const VXLAN_LEN: usize = 8;
pub(crate) const HEADER_LEN: usize = IPV4_HEADER_LEN + UDP_LEN + VXLAN_LEN;

/// First byte of a VXLAN header with a network identifier (VNI).
const FLAG_VNI: u8 = 0x08;

/// First byte of an IPv4 header without options: version 4, and five words of 32 bits.
const VERSION_AND_HEADER_LEN: u8 = 0x45;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;
const PROTOCOL_UDP: u8 = 17;

/// Writes the header into the room at the start of `packet`. `flow` is the frame's flow hash.
pub(crate) fn write(packet: &mut [u8], from: Ipv4Addr, to: Ipv4Addr, vni: u32, flow: u16) {
    let length = |bytes: &[u8]| u16::try_from(bytes.len()).expect("the caller has checked it");
    let total_len = length(packet);
    let (ip, udp) = packet.split_at_mut(IPV4_HEADER_LEN);
    let udp_len = length(udp);
    ip.fill(0);
    ip[0] = VERSION_AND_HEADER_LEN;
    ip[6] = DONT_FRAGMENT;
    ip[8] = TTL;
    ip[9] = PROTOCOL_UDP;
    ip[2..4].copy_from_slice(&total_len.to_be_bytes());
    ip[12..16].copy_from_slice(&from.octets());
    ip[16..20].copy_from_slice(&to.octets());
    let checksum = checksum_of(sum(0, ip));
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    // The source port is the flow hash, in the dynamic range from 0xc000 (RFC 7348 section 5).
    udp[0..2].copy_from_slice(&(flow | 0xc000).to_be_bytes());
    udp[2..4].copy_from_slice(&VXLAN_PORT.to_be_bytes());
    udp[4..6].copy_from_slice(&udp_len.to_be_bytes());
    udp[6..8].fill(0); // No checksum is needed, because the tunnel authenticates the content.
    let vxlan = &mut udp[UDP_LEN..];
    vxlan[..4].copy_from_slice(&[FLAG_VNI, 0, 0, 0]);
    vxlan[4..8].copy_from_slice(&(vni << 8).to_be_bytes()); // 24 bits, and a reserved byte.
}

/// Content of a decrypted packet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VxlanPacket {
    pub(crate) vni: u32,
    pub(crate) frame_start: usize,
}

/// Parses the header; `None` if the packet is not VXLAN over IPv4.
pub(crate) fn read(packet: &[u8]) -> Option<VxlanPacket> {
    let version = packet.first()? >> 4;
    let header_words = usize::from(packet[0] & 0xf);
    let (ip, rest) = packet.split_at_checked(header_words * 4)?;
    if ip.len() < IPV4_HEADER_LEN || version != 4 || ip[9] != PROTOCOL_UDP {
        return None;
    }
    // Fragments are rejected: nodes send none, because packets fit the measured path MTU.
    // These bits are the flag "more fragments" and the fragment offset.
    if ip[6] & 0x3f != 0 || ip[7] != 0 {
        return None;
    }
    let (udp, vxlan) = rest.get(..UDP_LEN + VXLAN_LEN)?.split_at(UDP_LEN);
    if udp[2..4] != VXLAN_PORT.to_be_bytes() || vxlan[0] & FLAG_VNI == 0 {
        return None;
    }
    Some(VxlanPacket {
        vni: u32::from_be_bytes([0, vxlan[4], vxlan[5], vxlan[6]]),
        frame_start: ip.len() + UDP_LEN + VXLAN_LEN,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn header_roundtrips() {
        let from = crate::tunnel_address(1);
        let to = crate::tunnel_address(2);
        let mut packet = vec![0; HEADER_LEN + 60];
        let flow = 7;
        let vni = 4097;
        write(&mut packet, from, to, vni, flow);
        assert_eq!(read(&packet), Some(VxlanPacket { vni, frame_start: HEADER_LEN }));
        assert_eq!(crate::mesh::nodes(&packet), Some((1, 2)));
        assert_eq!(checksum_of(sum(0, &packet[..IPV4_HEADER_LEN])), 0, "the checksum is valid");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&bytes);
        }
    }
}
