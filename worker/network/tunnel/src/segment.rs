//! Segments large frames from the kernel into packets of the network's MTU.

use crate::frame::{
    Family, TCP_CHECKSUM_AT, TCP_FLAGS_AT, TCP_SEQUENCE_AT, TcpOffsets, checksum_of, sum,
};

/// Length of the `struct virtio_net_hdr` before each frame of a TAP device with `IFF_VNET_HDR`.
pub(crate) const VNET_HEADER_LEN: usize = 10;

// Values of `linux/virtio_net.h`. GSO is generic segmentation offload.
const NEEDS_CHECKSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;
const GSO_TCPV6: u8 = 4;
const GSO_ECN: u8 = 0x80;

const TCP_FIN: u8 = 0x01;
const TCP_PSH: u8 = 0x08;
const TCP_CWR: u8 = 0x80;

/// A `struct virtio_net_hdr`: how to segment a frame, and which checksum is still incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VnetHeader {
    pub(crate) flags: u8,
    pub(crate) gso_type: u8,
    pub(crate) header_len: u16,
    /// Payload size of each packet.
    pub(crate) gso_size: u16,
    /// The checksum covers the frame from here on, and is stored `checksum_offset` bytes later.
    pub(crate) checksum_start: u16,
    pub(crate) checksum_offset: u16,
}

impl VnetHeader {
    pub(crate) fn from_bytes(bytes: [u8; VNET_HEADER_LEN]) -> Self {
        let word = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        Self {
            flags: bytes[0],
            gso_type: bytes[1],
            header_len: word(2),
            gso_size: word(4),
            checksum_start: word(6),
            checksum_offset: word(8),
        }
    }

    pub(crate) fn to_bytes(self) -> [u8; VNET_HEADER_LEN] {
        let mut bytes = [self.flags, self.gso_type, 0, 0, 0, 0, 0, 0, 0, 0];
        bytes[2..4].copy_from_slice(&self.header_len.to_ne_bytes());
        bytes[4..6].copy_from_slice(&self.gso_size.to_ne_bytes());
        bytes[6..8].copy_from_slice(&self.checksum_start.to_ne_bytes());
        bytes[8..10].copy_from_slice(&self.checksum_offset.to_ne_bytes());
        bytes
    }

    /// Creates the header of a frame that is coalesced from segments of this payload size.
    pub(crate) fn coalesced(tcp: TcpOffsets, payload_size: u16) -> Self {
        let to_u16 = |offset: usize| u16::try_from(offset).expect("headers end below 64 KiB");
        Self {
            flags: NEEDS_CHECKSUM,
            gso_type: match tcp.family {
                Family::V4 => GSO_TCPV4,
                Family::V6 => GSO_TCPV6,
            },
            header_len: to_u16(tcp.payload_start),
            gso_size: payload_size,
            checksum_start: to_u16(tcp.header_start),
            checksum_offset: to_u16(TCP_CHECKSUM_AT),
        }
    }
}

/// A frame that does not match its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Calls `on_packet` with every packet of the frame, after completing its checksums. Each is built
/// in `scratch`, after `headroom` bytes that `on_packet` also receives and may fill.
pub(crate) fn for_each_packet(
    header: VnetHeader,
    frame: &mut [u8],
    scratch: &mut Vec<u8>,
    headroom: usize,
    mut on_packet: impl FnMut(&mut [u8]),
) -> Result<(), Malformed> {
    match header.gso_type & !GSO_ECN {
        GSO_NONE => {
            if header.flags & NEEDS_CHECKSUM != 0 {
                finish_checksum(header, frame)?;
            }
            scratch.resize(headroom, 0);
            scratch.extend_from_slice(frame);
            on_packet(scratch);
            Ok(())
        }
        GSO_TCPV4 | GSO_TCPV6 => segment_tcp(header, frame, scratch, headroom, on_packet),
        // No other offload was enabled on the device.
        _ => Err(Malformed),
    }
}

fn finish_checksum(header: VnetHeader, frame: &mut [u8]) -> Result<(), Malformed> {
    let start = usize::from(header.checksum_start);
    let at = start + usize::from(header.checksum_offset);
    if at + 2 > frame.len() {
        return Err(Malformed);
    }
    // The field already contains the sum of the pseudo header.
    let checksum = match checksum_of(sum(0, &frame[start..])) {
        // Zero means "no checksum" in UDP.
        0 => 0xffff,
        checksum => checksum,
    };
    frame[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
    Ok(())
}

fn segment_tcp(
    header: VnetHeader,
    frame: &[u8],
    scratch: &mut Vec<u8>,
    headroom: usize,
    mut on_packet: impl FnMut(&mut [u8]),
) -> Result<(), Malformed> {
    let tcp = TcpOffsets::find(frame).ok_or(Malformed)?;
    let payload_size = usize::from(header.gso_size);
    if payload_size == 0 {
        return Err(Malformed);
    }
    let data = &frame[tcp.payload_start..];
    let first_sequence = tcp.sequence(frame);
    let flags = tcp.flags(frame);
    let ipv4_id = 18..20; // The identification, which increases with each packet.
    let mut id = u16::from_be_bytes([frame[ipv4_id.start], frame[ipv4_id.start + 1]]);
    let packet_count = data.len().div_ceil(payload_size).max(1); // Also one without payload.
    for index in 0..packet_count {
        let from = index * payload_size;
        let to = (from + payload_size).min(data.len());
        scratch.resize(headroom, 0);
        scratch.extend_from_slice(&frame[..tcp.payload_start]);
        scratch.extend_from_slice(&data[from..to]);
        let packet = &mut scratch[headroom..];
        if tcp.family == Family::V4 {
            packet[ipv4_id.clone()].copy_from_slice(&id.to_be_bytes());
            id = id.wrapping_add(1);
        }
        tcp.set_lengths(packet);
        let sequence = first_sequence.wrapping_add(u32::try_from(from).map_err(|_| Malformed)?);
        packet[tcp.header_start + TCP_SEQUENCE_AT..][..4].copy_from_slice(&sequence.to_be_bytes());
        // As in the kernel, only the last packet keeps FIN and PSH, and only the first keeps CWR.
        let mut packet_flags = flags;
        if index + 1 < packet_count {
            packet_flags &= !(TCP_FIN | TCP_PSH);
        }
        if index > 0 {
            packet_flags &= !TCP_CWR;
        }
        packet[tcp.header_start + TCP_FLAGS_AT] = packet_flags;
        tcp.set_checksum(packet);
        on_packet(scratch);
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    const TCP_ACK: u8 = 0x10;

    /// Creates a TCP frame from port 12345 to port 80, over IPv4 or IPv6, without checksums.
    pub(crate) fn tcp_frame(family: Family, sequence: u32, flags: u8, data: &[u8]) -> Vec<u8> {
        let mut frame = vec![2, 0x42, 10, 0, 0, 2, 2, 0x42, 10, 0, 0, 1];
        let tcp_len = 20 + data.len();
        if family == Family::V6 {
            frame.extend([0x86, 0xdd, 0x60, 0, 0, 0]); // EtherType, version and flow label.
            frame.extend(u16::try_from(tcp_len).unwrap().to_be_bytes());
            frame.extend([6, 64]); // TCP and hop limit, before the two addresses.
            frame.extend([0xfd; 16]);
            frame.extend([0xfe; 16]);
        } else {
            frame.extend([0x08, 0x00, 0x45, 0]); // EtherType, version and traffic class.
            frame.extend(u16::try_from(20 + tcp_len).unwrap().to_be_bytes());
            // Identification, flags, TTL, TCP, checksum and the two addresses.
            frame.extend([0, 9, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2]);
        }
        // The TCP header: ports, sequence, acknowledgment, length, flags, window and zeros.
        frame.extend([0x30, 0x39, 0, 80]);
        frame.extend(sequence.to_be_bytes());
        frame.extend([0, 0, 0, 1, 0x50, flags, 0xff, 0xff, 0, 0, 0, 0]);
        frame.extend(data);
        frame
    }

    pub(crate) fn has_valid_checksum(frame: &[u8]) -> bool {
        let tcp = TcpOffsets::find(frame).unwrap();
        let pseudo = tcp.pseudo_sum(frame, frame.len() - tcp.header_start);
        checksum_of(sum(pseudo, &frame[tcp.header_start..])) == 0
    }

    proptest! {
        #[test]
        fn segments_are_valid_packets_with_all_data(
            family in proptest::sample::select(vec![Family::V4, Family::V6]),
            data in proptest::collection::vec(any::<u8>(), 0..9000),
            size in 1u16..1500,
            headroom in 0..40usize,
        ) {
            let first_sequence = u32::MAX - 100; // It wraps around within the data.
            let mut frame = tcp_frame(family, first_sequence, TCP_ACK | TCP_PSH | TCP_FIN, &data);
            let tcp = TcpOffsets::find(&frame).unwrap();
            let header = VnetHeader::coalesced(tcp, size);
            let mut packets = vec![];
            let collect = |packet: &mut [u8]| packets.push(packet[headroom..].to_vec());
            for_each_packet(header, &mut frame, &mut vec![], headroom, collect).unwrap();
            let mut joined = vec![];
            for (index, packet) in packets.iter().enumerate() {
                prop_assert!(has_valid_checksum(packet));
                let tcp = TcpOffsets::find(packet).unwrap();
                let at = u32::try_from(joined.len()).unwrap();
                prop_assert_eq!(tcp.sequence(packet), first_sequence.wrapping_add(at));
                let is_last = index + 1 == packets.len();
                let ends_data = tcp.flags(packet) & (TCP_FIN | TCP_PSH) != 0;
                prop_assert_eq!(ends_data, is_last, "FIN and PSH end the data");
                joined.extend_from_slice(&packet[tcp.payload_start..]);
            }
            prop_assert_eq!(joined, data);
        }

        #[test]
        fn arbitrary_headers_and_frames_never_panic(
            header: [u8; VNET_HEADER_LEN],
            mut frame in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let parsed = VnetHeader::from_bytes(header);
            let _ = for_each_packet(parsed, &mut frame, &mut vec![], 0, |_| {});
        }
    }
}
