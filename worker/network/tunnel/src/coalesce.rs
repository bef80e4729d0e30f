//! Coalesces packets of a TCP flow, so that the kernel receives many at once: they are written
//! to the TAP device as one large frame, whose TAP header ([`VnetHeader`]) has their size.

use crate::frame::{ETHERNET_LEN, Family, TcpOffsets};
use crate::segment::{VNET_HEADER_LEN, VnetHeader};

/// Longest coalesced frame in bytes, limited by IP's 16-bit length.
const COALESCED_MAX: usize = 65_000;
/// Additional capacity of the buffer: more than one packet of a usual MTU.
const SPARE_BYTES: usize = 2000;

const TCP_ACK: u8 = 0x10;
const TCP_PSH: u8 = 0x08;

/// A frame that waits for more packets of its flow.
#[derive(Debug)]
pub(crate) struct Coalescer {
    /// Room for the TAP header, followed by the frame; empty if no frame waits.
    pending: Vec<u8>,
    /// Offsets in the waiting frame; `None` if it is not TCP, or no frame waits.
    tcp: Option<TcpOffsets>,
    /// Payload size of the first packet. All others except the last have the same size.
    segment_size: usize,
    packet_count: usize,
}

impl Coalescer {
    pub(crate) fn new() -> Self {
        Self {
            pending: Vec::with_capacity(VNET_HEADER_LEN + COALESCED_MAX + SPARE_BYTES),
            tcp: None,
            segment_size: 0,
            packet_count: 0,
        }
    }

    /// Adds a frame. `write` receives completed frames with their TAP header.
    pub(crate) fn push(&mut self, frame: &[u8], mut write: impl FnMut(&[u8])) {
        if self.continues_pending(frame) {
            let tcp = self.tcp.expect("only TCP joins");
            self.pending.extend_from_slice(&frame[tcp.data..]);
            // Byte 13 of the TCP header has the flags.
            self.pending[VNET_HEADER_LEN + tcp.header + 13] |= tcp.flags(frame) & TCP_PSH;
            self.packet_count += 1;
        } else {
            self.flush(&mut write);
            self.pending.resize(VNET_HEADER_LEN, 0);
            self.pending.extend_from_slice(frame);
            self.tcp = TcpOffsets::find(frame);
            self.segment_size = self.tcp.map_or(0, |tcp| packet_end(frame, tcp) - tcp.data);
            self.packet_count = 1;
        }
        if !self.may_grow() {
            self.flush(write);
        }
    }

    /// Writes the waiting frame.
    pub(crate) fn flush(&mut self, mut write: impl FnMut(&[u8])) {
        if self.pending.is_empty() {
            return;
        }
        if self.packet_count > 1
            && let Some(tcp) = self.tcp
        {
            let frame = &mut self.pending[VNET_HEADER_LEN..];
            tcp.set_lengths(frame);
            let pseudo = tcp.pseudo_sum(frame, frame.len() - tcp.header);
            // The kernel completes the checksum (bytes 16 and 17) from the pseudo header's sum.
            let partial = crate::frame::fold(pseudo);
            frame[tcp.header + 16..tcp.header + 18].copy_from_slice(&partial.to_be_bytes());
            let segment_size =
                u16::try_from(self.segment_size).expect("a packet's data is below 64 KiB");
            let header = VnetHeader::coalesced(tcp, segment_size).write();
            self.pending[..VNET_HEADER_LEN].copy_from_slice(&header);
        }
        write(&self.pending);
        self.pending.clear();
        self.tcp = None;
    }

    fn may_grow(&self) -> bool {
        let frame = &self.pending[VNET_HEADER_LEN..];
        self.tcp.is_some_and(|tcp| {
            let payload_len = frame.len() - tcp.data;
            // A shorter packet or a PSH flag ends the frame.
            self.segment_size > 0
                && payload_len.is_multiple_of(self.segment_size)
                && tcp.flags(frame) == TCP_ACK
                // Padding after the first packet would become part of the payload.
                && (self.packet_count > 1 || packet_end(frame, tcp) == frame.len())
        })
    }

    /// Whether `frame` continues the waiting frame.
    fn continues_pending(&self, frame: &[u8]) -> bool {
        let Some(tcp) = self.tcp else { return false };
        let pending = &self.pending[VNET_HEADER_LEN..];
        if TcpOffsets::find(frame) != Some(tcp) || packet_end(frame, tcp) != frame.len() {
            return false;
        }
        let payload_len = frame.len() - tcp.data;
        let next_sequence = tcp
            .sequence(pending)
            .wrapping_add(u32::try_from(pending.len() - tcp.data).unwrap_or(u32::MAX));
        payload_len > 0
            && payload_len <= self.segment_size
            && pending.len() + payload_len < COALESCED_MAX
            && tcp.sequence(frame) == next_sequence
            && tcp.flags(frame) & !TCP_PSH == TCP_ACK
            && same_flow(pending, frame, tcp)
    }
}

/// End of the packet according to its length field; padding may follow.
fn packet_end(frame: &[u8], tcp: TcpOffsets) -> usize {
    let word = |at: usize| usize::from(u16::from_be_bytes([frame[at], frame[at + 1]]));
    let end = match tcp.family {
        Family::V4 => ETHERNET_LEN + word(ETHERNET_LEN + 2),
        Family::V6 => ETHERNET_LEN + 40 + word(ETHERNET_LEN + 4),
    };
    end.clamp(tcp.data, frame.len().max(tcp.data))
}

/// Whether the headers are equal except for length, identification, checksums, sequence number and
/// PSH.
fn same_flow(pending: &[u8], frame: &[u8], tcp: TcpOffsets) -> bool {
    let same = |from: usize, to: usize| pending[from..to] == frame[from..to];
    let ip = ETHERNET_LEN;
    let same_ip_header = match tcp.family {
        // Version and traffic class, then flags to protocol, then addresses.
        Family::V4 => same(ip, ip + 2) && same(ip + 6, ip + 10) && same(ip + 12, ip + 20),
        Family::V6 => same(ip, ip + 4) && same(ip + 6, ip + 40),
    };
    let start = tcp.header;
    // Ports, acknowledgment number, header length, window, urgent pointer and options.
    same(0, ETHERNET_LEN)
        && same_ip_header
        && same(start, start + 4)
        && same(start + 8, start + 13)
        && same(start + 14, start + 16)
        && same(start + 18, tcp.data)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::segment::for_each_packet;
    use crate::segment::tests::{has_valid_checksum, tcp_frame};

    fn coalesce(frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut coalescer = Coalescer::new();
        let mut written = vec![];
        for frame in frames {
            coalescer.push(frame, |bytes| written.push(bytes.to_vec()));
        }
        coalescer.flush(|bytes| written.push(bytes.to_vec()));
        written
    }

    /// Splits `data` into the packets of one flow, each with `size` bytes of payload.
    fn segments(family: Family, data: &[u8], size: u16) -> Vec<Vec<u8>> {
        let sequence = 7;
        let mut frame = tcp_frame(family, sequence, TCP_ACK | TCP_PSH, data);
        let header = VnetHeader::coalesced(TcpOffsets::find(&frame).unwrap(), size);
        let mut segments = vec![];
        for_each_packet(header, &mut frame, &mut vec![], |packet| segments.push(packet.to_vec()))
            .unwrap();
        segments
    }

    proptest! {
        #[test]
        fn segments_are_coalesced(
            family in proptest::sample::select(vec![Family::V4, Family::V6]),
            data in proptest::collection::vec(any::<u8>(), 1..9000),
            size in 100u16..1500,
        ) {
            let written = coalesce(&segments(family, &data, size));
            prop_assert_eq!(written.len(), 1);
            let frame = &written[0][VNET_HEADER_LEN..];
            let tcp = TcpOffsets::find(frame).unwrap();
            prop_assert_eq!(&frame[tcp.data..], &data[..]);
            // Segmenting it again returns the same packets with valid checksums.
            let header = VnetHeader::read(written[0][..VNET_HEADER_LEN].try_into().unwrap());
            let mut again = vec![];
            let collect = |packet: &[u8]| again.push(packet.to_vec());
            for_each_packet(header, &mut frame.to_vec(), &mut vec![], collect).unwrap();
            prop_assert!(again.iter().all(|packet| has_valid_checksum(packet)));
        }

        #[test]
        fn arbitrary_frames_are_never_lost(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 14..120), 0..8),
        ) {
            let total: usize = frames.iter().map(Vec::len).sum();
            let written = coalesce(&frames);
            let written_len: usize = written.iter().map(|out| out.len() - VNET_HEADER_LEN).sum();
            prop_assert_eq!(written_len, total);
        }
    }

    #[test]
    fn other_flows_and_gaps_are_not_coalesced() {
        let first = segments(Family::V4, &[1; 1000], 500)[0].clone();
        let mut other = segments(Family::V4, &[1; 1000], 500)[1].clone();
        let source_port_offset = ETHERNET_LEN + 20;
        other[source_port_offset] ^= 1;
        assert_eq!(coalesce(&[first.clone(), other]).len(), 2, "another port");
        let gap = segments(Family::V4, &[1; 1500], 500)[2].clone();
        assert_eq!(coalesce(&[first, gap]).len(), 2, "a gap in the sequence");
    }
}
