//! Layout and checksums of Ethernet frames, for splitting and coalescing TCP, and a flow hash.

use std::ops::Range;

use types::network::Mac;

pub(crate) const ETHERNET_LEN: usize = 14;
pub(crate) const ETHER_TYPE: Range<usize> = 12..ETHERNET_LEN;
pub(crate) const IPV4_HEADER_LEN: usize = 20;
pub(crate) const IPV6_HEADER_LEN: usize = 40;
const TCP_HEADER_LEN_MIN: usize = 20;

// Offsets in a TCP header.
pub(crate) const TCP_SEQUENCE_AT: usize = 4;
pub(crate) const TCP_FLAGS_AT: usize = 13;
pub(crate) const TCP_CHECKSUM_AT: usize = 16;

const TYPE_IPV4: [u8; 2] = [0x08, 0x00];
pub(crate) const TYPE_IPV6: [u8; 2] = [0x86, 0xdd];
const PROTOCOL_TCP: u8 = 6;

/// Adds `bytes` to the ones' complement sum `start`, which is 0 for a new sum.
pub(crate) fn sum(start: u32, bytes: &[u8]) -> u32 {
    // 64 bits hold the carries of any frame.
    let (words, rest) = bytes.as_chunks();
    let swapped: u64 = words.iter().map(|word| u64::from(u32::from_le_bytes(*word))).sum();
    // Swapping the bytes of the sum equals swapping those of each word (RFC 1071, section 2).
    let mut total = u64::from(start) + u64::from(fold_to_32(swapped).swap_bytes());
    let (pairs, odd) = rest.as_chunks();
    for pair in pairs {
        total += u64::from(u16::from_be_bytes(*pair));
    }
    if let [last] = odd {
        total += u64::from(*last) << 8;
    }
    fold_to_32(total)
}

fn fold_to_32(mut total: u64) -> u32 {
    while total >> 32 != 0 {
        total = (total & 0xffff_ffff) + (total >> 32);
    }
    u32::try_from(total).expect("folded to 32 bits")
}

/// The Internet checksum for the result of [`sum`].
pub(crate) fn checksum_of(total: u32) -> u16 {
    !fold(total)
}

/// Folds a sum to 16 bits without complementing it.
pub(crate) fn fold(mut total: u32) -> u16 {
    while total >> 16 != 0 {
        total = (total & 0xffff) + (total >> 16);
    }
    u16::try_from(total).expect("folded to 16 bits")
}

/// Destination and source MAC address of a frame.
pub(crate) fn macs(frame: &[u8]) -> Option<(Mac, Mac)> {
    let to = frame.get(..6)?.try_into().ok()?;
    let from = frame.get(6..12)?.try_into().ok()?;
    Some((to, from))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

/// Offsets of a TCP segment in a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpOffsets {
    pub(crate) family: Family,
    pub(crate) header_start: usize,
    pub(crate) payload_start: usize,
}

impl TcpOffsets {
    /// Finds TCP directly after IPv4 or IPv6 without options, fragments or extension headers.
    pub(crate) fn find(frame: &[u8]) -> Option<Self> {
        let ether_type: [u8; 2] = frame.get(ETHER_TYPE)?.try_into().ok()?;
        let ip = &frame[ETHERNET_LEN..];
        let (family, ip_len) = match (ether_type, ip) {
            // Version 4 with a header of 20 bytes; no "more fragments" flag or fragment offset.
            (TYPE_IPV4, &[0x45, _, _, _, _, _, fragment, 0, _, PROTOCOL_TCP, ..])
                if fragment & 0x3f == 0 =>
            {
                (Family::V4, IPV4_HEADER_LEN)
            }
            (TYPE_IPV6, &[version, _, _, _, _, _, PROTOCOL_TCP, ..]) if version >> 4 == 6 => {
                (Family::V6, IPV6_HEADER_LEN)
            }
            _ => return None,
        };
        let header_start = ETHERNET_LEN + ip_len;
        // The four bits before the flags are the length of the header, in words of four bytes.
        let header_len = usize::from(frame.get(header_start + TCP_FLAGS_AT - 1)? >> 4) * 4;
        let payload_start = header_start + header_len;
        let is_complete = header_len >= TCP_HEADER_LEN_MIN && payload_start <= frame.len();
        is_complete.then_some(Self { family, header_start, payload_start })
    }

    /// The sum of the pseudo header, with which TCP's checksum starts.
    pub(crate) fn pseudo_sum(self, frame: &[u8], tcp_len: usize) -> u32 {
        // Source and destination are the last fields of the IP header.
        let addresses = match self.family {
            Family::V4 => &frame[self.header_start - 2 * 4..self.header_start],
            Family::V6 => &frame[self.header_start - 2 * 16..self.header_start],
        };
        let len = u32::try_from(tcp_len).expect("a frame is shorter than 4 GiB");
        sum(u32::from(PROTOCOL_TCP) + (len >> 16) + (len & 0xffff), addresses)
    }

    /// Writes the length fields and IPv4's checksum.
    pub(crate) fn set_lengths(self, frame: &mut [u8]) {
        let ip = &mut frame[ETHERNET_LEN..];
        let packet_len = ip.len();
        let field =
            |len: usize| u16::try_from(len).expect("a packet is below 64 KiB").to_be_bytes();
        match self.family {
            Family::V4 => {
                ip[2..4].copy_from_slice(&field(packet_len));
                ip[10..12].fill(0); // The checksum, which counts as zero in its own sum.
                let checksum = checksum_of(sum(0, &ip[..IPV4_HEADER_LEN]));
                ip[10..12].copy_from_slice(&checksum.to_be_bytes());
            }
            Family::V6 => ip[4..6].copy_from_slice(&field(packet_len - IPV6_HEADER_LEN)),
        }
    }

    pub(crate) fn set_checksum(self, frame: &mut [u8]) {
        let at = self.header_start + TCP_CHECKSUM_AT;
        frame[at..at + 2].fill(0);
        let pseudo = self.pseudo_sum(frame, frame.len() - self.header_start);
        let checksum = checksum_of(sum(pseudo, &frame[self.header_start..]));
        frame[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
    }

    pub(crate) fn sequence(self, frame: &[u8]) -> u32 {
        let at = self.header_start + TCP_SEQUENCE_AT;
        u32::from_be_bytes([frame[at], frame[at + 1], frame[at + 2], frame[at + 3]])
    }

    pub(crate) fn flags(self, frame: &[u8]) -> u8 {
        frame[self.header_start + TCP_FLAGS_AT]
    }
}

/// Flow hash for the source port of the VXLAN packet. It covers the addresses at the end of the IP
/// header and the two ports after it, so that all packets of a connection get the same hash.
pub(crate) fn flow_hash(frame: &[u8]) -> u16 {
    let is_ipv6 = frame.get(ETHER_TYPE) == Some(&TYPE_IPV6[..]);
    let (addresses_at, ports_at) =
        if is_ipv6 { (8, IPV6_HEADER_LEN) } else { (12, IPV4_HEADER_LEN) };
    let end = frame.len().min(ETHERNET_LEN + ports_at + TCP_SEQUENCE_AT);
    let start = (ETHERNET_LEN + addresses_at).min(end);
    fold(sum(0, &frame[start..end]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The definition in RFC 1071, word by word.
    fn reference(bytes: &[u8]) -> u16 {
        let mut total = 0u32;
        for pair in bytes.chunks(2) {
            total += u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0));
            total = (total & 0xffff) + (total >> 16);
        }
        !u16::try_from(total).unwrap()
    }

    #[test]
    fn flow_hash_depends_on_ports_but_not_on_sequence_numbers() {
        for (ether_type, ip_len) in [(TYPE_IPV4, IPV4_HEADER_LEN), (TYPE_IPV6, IPV6_HEADER_LEN)] {
            let hash_with_bit_at = |tcp_offset: usize| {
                let mut frame = [0; 100];
                frame[ETHER_TYPE].copy_from_slice(&ether_type);
                frame[ETHERNET_LEN + ip_len + tcp_offset] = 1;
                flow_hash(&frame)
            };
            assert_eq!(hash_with_bit_at(TCP_SEQUENCE_AT), hash_with_bit_at(TCP_FLAGS_AT));
            assert_ne!(hash_with_bit_at(TCP_SEQUENCE_AT), hash_with_bit_at(0), "the source port");
        }
    }

    proptest! {
        #[test]
        fn checksum_matches_rfc_1071(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            prop_assert_eq!(checksum_of(sum(0, &bytes)), reference(&bytes));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let _ = (TcpOffsets::find(&bytes), flow_hash(&bytes), macs(&bytes));
        }
    }
}
