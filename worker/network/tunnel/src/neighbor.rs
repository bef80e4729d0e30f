//! Responses to ARP requests (RFC 826) and neighbor solicitations (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use types::network::Mac;

use crate::frame::{ETHER_TYPE, ETHERNET_LEN, IPV6_HEADER_LEN, TYPE_IPV6, checksum_of, sum};

const TYPE_ARP: [u8; 2] = [0x08, 0x06];
const ARP_LEN: usize = 28;
const SOLICITATION_LEN: usize = 24;
const ADVERTISEMENT_LEN: u8 = 32;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Solicited and override flags.
const ADVERTISEMENT_FLAGS: u8 = 0x60;

/// Returns the IP address whose MAC address a frame requests; `None` for other frames.
pub(crate) fn requested_address(frame: &[u8]) -> Option<IpAddr> {
    let ether_type: [u8; 2] = frame.get(ETHER_TYPE)?.try_into().ok()?;
    let packet = &frame[ETHERNET_LEN..];
    match ether_type {
        TYPE_ARP => {
            let arp = packet.get(..ARP_LEN)?;
            // Ethernet, IPv4, lengths 6 and 4, request.
            if arp[..8] != [0, 1, 8, 0, 6, 4, 0, 1] {
                return None;
            }
            let target: [u8; 4] = arp[24..28].try_into().ok()?;
            let sender: [u8; 4] = arp[14..18].try_into().ok()?;
            // A request for the sender's own address is an announcement, and one from zero a probe.
            (target != sender && sender != [0; 4]).then_some(Ipv4Addr::from(target).into())
        }
        TYPE_IPV6 => {
            let (ip, rest) = packet.split_at_checked(IPV6_HEADER_LEN)?;
            let icmp = rest.get(..SOLICITATION_LEN)?;
            // Next header, hop limit (255 proves that no router forwarded it), ICMP type and code.
            if ip[6] != ICMPV6 || ip[7] != 255 || icmp[..2] != [SOLICITATION, 0] {
                return None;
            }
            let target: [u8; 16] = icmp[8..].try_into().ok()?;
            // An unspecified source probes for duplicates. Addresses are unique, so none answers.
            (ip[8..24] != [0; 16]).then_some(Ipv6Addr::from(target).into())
        }
        _ => None,
    }
}

/// Creates the response that `mac` owns `address`, for a frame with a [`requested_address`].
pub(crate) fn answer(frame: &[u8], address: IpAddr, mac: Mac) -> Vec<u8> {
    let mut reply = frame[6..12].to_vec(); // The requester's MAC address is the destination.
    reply.extend_from_slice(&mac);
    match address {
        IpAddr::V4(address) => {
            // An ARP reply (operation 2), whose target is the sender of the request.
            reply.extend(TYPE_ARP);
            reply.extend([0, 1, 8, 0, 6, 4, 0, 2]);
            reply.extend(mac);
            reply.extend(address.octets());
            reply.extend_from_slice(&frame[ETHERNET_LEN + 8..ETHERNET_LEN + 18]);
        }
        IpAddr::V6(address) => {
            // An IPv6 header that is addressed to the source of the request.
            reply.extend(TYPE_IPV6);
            reply.extend([0x60, 0, 0, 0, 0, ADVERTISEMENT_LEN, ICMPV6, 255]);
            reply.extend(address.octets());
            reply.extend_from_slice(&frame[ETHERNET_LEN + 8..ETHERNET_LEN + 24]);
            reply.extend([ADVERTISEMENT, 0, 0, 0, ADVERTISEMENT_FLAGS, 0, 0, 0]);
            reply.extend(address.octets());
            // The option "target link-layer address" (type 2), with a length of 8 bytes.
            reply.extend([2, 1]);
            reply.extend(mac);
            let icmp_start = ETHERNET_LEN + IPV6_HEADER_LEN;
            let addresses = &reply[ETHERNET_LEN + 8..icmp_start];
            let pseudo_header_sum = sum(u32::from(ADVERTISEMENT_LEN + ICMPV6), addresses);
            let checksum = checksum_of(sum(pseudo_header_sum, &reply[icmp_start..]));
            reply[icmp_start + 2..icmp_start + 4].copy_from_slice(&checksum.to_be_bytes());
        }
    }
    reply
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn arp_requests_are_answered() {
        // An ARP broadcast from 02:42:0a:00:00:01 at 10.0.0.1 for the address 10.0.0.2.
        let mut request = vec![0xff; 6];
        request.extend([2, 0x42, 10, 0, 0, 1, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
        request.extend([2, 0x42, 10, 0, 0, 1, 10, 0, 0, 1, 0, 0, 0, 0, 0, 0, 10, 0, 0, 2]);
        let address = requested_address(&request).unwrap();
        assert_eq!(address, IpAddr::from([10, 0, 0, 2]));
        let reply = answer(&request, address, [2, 0x42, 10, 0, 0, 2]);
        assert_eq!(reply[..6], [2, 0x42, 10, 0, 0, 1], "to the requester");
        assert_eq!(reply[20..22], [0, 2], "the operation is a reply");
        assert_eq!(reply[22..32], [2, 0x42, 10, 0, 0, 2, 10, 0, 0, 2], "sender's MAC and IP");
        assert_eq!(reply[32..42], [2, 0x42, 10, 0, 0, 1, 10, 0, 0, 1], "target's MAC and IP");
        // Bytes 28 to 31 are the sender's IP address. A request for that address gets no response.
        request[28..32].copy_from_slice(&[10, 0, 0, 2]);
        assert_eq!(requested_address(&request), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            if let Some(address) = requested_address(&bytes) {
                let _ = answer(&bytes, address, [2; 6]);
            }
        }
    }
}
