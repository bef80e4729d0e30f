//! Segments large frames from the kernel into packets of the network's MTU.

use crate::frame::{Family, TcpOffsets, checksum_of, sum};

/// Length of the header before each frame of a TAP device with `IFF_VNET_HDR` (`struct
/// virtio_net_hdr`).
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
    pub(crate) gso: u8,
    pub(crate) header_len: u16,
    /// Payload size of each packet.
    pub(crate) gso_size: u16,
    /// The checksum covers the frame from here on, and is stored `checksum_offset` bytes later.
    pub(crate) checksum_start: u16,
    pub(crate) checksum_offset: u16,
}

impl VnetHeader {
    pub(crate) fn read(bytes: [u8; VNET_HEADER_LEN]) -> Self {
        let word = |at: usize| u16::from_ne_bytes([bytes[at], bytes[at + 1]]);
        Self {
            flags: bytes[0],
            gso: bytes[1],
            header_len: word(2),
            gso_size: word(4),
            checksum_start: word(6),
            checksum_offset: word(8),
        }
    }

    pub(crate) fn write(self) -> [u8; VNET_HEADER_LEN] {
        let mut bytes = [self.flags, self.gso, 0, 0, 0, 0, 0, 0, 0, 0];
        bytes[2..4].copy_from_slice(&self.header_len.to_ne_bytes());
        bytes[4..6].copy_from_slice(&self.gso_size.to_ne_bytes());
        bytes[6..8].copy_from_slice(&self.checksum_start.to_ne_bytes());
        bytes[8..10].copy_from_slice(&self.checksum_offset.to_ne_bytes());
        bytes
    }

    /// Creates the header of a frame coalesced from segments with `size` bytes of payload.
    pub(crate) fn coalesced(tcp: TcpOffsets, size: u16) -> Self {
        let at = |offset: usize| u16::try_from(offset).expect("headers end below 64 KiB");
        Self {
            flags: NEEDS_CHECKSUM,
            gso: match tcp.family {
                Family::V4 => GSO_TCPV4,
                Family::V6 => GSO_TCPV6,
            },
            header_len: at(tcp.data),
            gso_size: size,
            checksum_start: at(tcp.header),
            checksum_offset: 16,
        }
    }
}

/// A frame that does not match its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Calls `on_packet` with every packet of the frame, after completing its checksums. `scratch` is
/// a buffer for building the packets.
pub(crate) fn for_each_packet(
    header: VnetHeader,
    frame: &mut [u8],
    scratch: &mut Vec<u8>,
    mut on_packet: impl FnMut(&[u8]),
) -> Result<(), Malformed> {
    match header.gso & !GSO_ECN {
        GSO_NONE => {
            if header.flags & NEEDS_CHECKSUM != 0 {
                finish_checksum(header, frame)?;
            }
            on_packet(frame);
            Ok(())
        }
        GSO_TCPV4 | GSO_TCPV6 => segment_tcp(header, frame, scratch, on_packet),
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
    mut on_packet: impl FnMut(&[u8]),
) -> Result<(), Malformed> {
    let tcp = TcpOffsets::find(frame).ok_or(Malformed)?;
    let size = usize::from(header.gso_size);
    if size == 0 {
        return Err(Malformed);
    }
    let data = &frame[tcp.data..];
    let first_sequence = tcp.sequence(frame);
    let flags = tcp.flags(frame);
    // Bytes 18 and 19 of the frame are IPv4's identification, which increases with each packet.
    let first_id = u16::from_be_bytes([frame[18], frame[19]]);
    let packet_count = data.len().div_ceil(size).max(1);
    for index in 0..packet_count {
        let from = index * size;
        let to = (from + size).min(data.len());
        scratch.clear();
        scratch.extend_from_slice(&frame[..tcp.data]);
        scratch.extend_from_slice(&data[from..to]);
        if tcp.family == Family::V4 {
            let id = first_id.wrapping_add(u16::try_from(index).unwrap_or(u16::MAX));
            scratch[18..20].copy_from_slice(&id.to_be_bytes());
        }
        tcp.set_lengths(scratch);
        let sequence = first_sequence.wrapping_add(u32::try_from(from).map_err(|_| Malformed)?);
        scratch[tcp.header + 4..tcp.header + 8].copy_from_slice(&sequence.to_be_bytes());
        // As in the kernel, only the last packet keeps FIN and PSH, and only the first keeps CWR.
        let mut packet_flags = flags;
        if index + 1 < packet_count {
            packet_flags &= !(TCP_FIN | TCP_PSH);
        }
        if index > 0 {
            packet_flags &= !TCP_CWR;
        }
        scratch[tcp.header + 13] = packet_flags;
        tcp.set_checksum(scratch);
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
        // Each branch appends the EtherType and the IP header to the two MAC addresses.
        if family == Family::V6 {
            frame.extend([0x86, 0xdd, 0x60, 0, 0, 0]);
            frame.extend(u16::try_from(tcp_len).unwrap().to_be_bytes());
            frame.extend([6, 64]);
            frame.extend([0xfd; 16]);
            frame.extend([0xfe; 16]);
        } else {
            frame.extend([0x08, 0x00, 0x45, 0]);
            frame.extend(u16::try_from(20 + tcp_len).unwrap().to_be_bytes());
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
        let pseudo = tcp.pseudo_sum(frame, frame.len() - tcp.header);
        checksum_of(sum(pseudo, &frame[tcp.header..])) == 0
    }

    proptest! {
        #[test]
        fn segments_are_valid_packets_with_all_data(
            family in proptest::sample::select(vec![Family::V4, Family::V6]),
            data in proptest::collection::vec(any::<u8>(), 0..9000),
            size in 1u16..1500,
        ) {
            // The sequence number wraps around within the data.
            let mut frame = tcp_frame(family, u32::MAX - 100, TCP_ACK | TCP_PSH | TCP_FIN, &data);
            let tcp = TcpOffsets::find(&frame).unwrap();
            let header = VnetHeader::coalesced(tcp, size);
            let mut packets = vec![];
            let collect = |packet: &[u8]| packets.push(packet.to_vec());
            for_each_packet(header, &mut frame, &mut vec![], collect).unwrap();
            let mut joined = vec![];
            for (n, packet) in packets.iter().enumerate() {
                prop_assert!(has_valid_checksum(packet));
                let tcp = TcpOffsets::find(packet).unwrap();
                let at = u32::try_from(joined.len()).unwrap();
                prop_assert_eq!(tcp.sequence(packet), (u32::MAX - 100).wrapping_add(at));
                let last = n + 1 == packets.len();
                let ends_data = tcp.flags(packet) & (TCP_FIN | TCP_PSH) != 0;
                prop_assert_eq!(ends_data, last, "FIN and PSH end the data");
                joined.extend_from_slice(&packet[tcp.data..]);
            }
            prop_assert_eq!(joined, data);
        }

        #[test]
        fn arbitrary_headers_and_frames_never_panic(
            header: [u8; VNET_HEADER_LEN],
            mut frame in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let _ = for_each_packet(VnetHeader::read(header), &mut frame, &mut vec![], |_| {});
        }
    }
}
