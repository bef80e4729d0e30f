//! Coalesces packets of a TCP flow, so that the kernel receives many at once: they are written to
//! the TAP device as one large frame, whose [`VnetHeader`] has the payload size of each packet.

use crate::frame::{
    ETHERNET_LEN, Family, IPV4_HEADER_LEN, IPV6_HEADER_LEN, TCP_CHECKSUM_AT, TCP_FLAGS_AT,
    TcpOffsets,
};
use crate::segment::{VNET_HEADER_LEN, VnetHeader};

/// Longest coalesced frame in bytes, limited by IP's 16-bit length. A lower limit would split the
/// largest frames of the sender's kernel in two.
const COALESCED_MAX: usize = u16::MAX as usize;

const TCP_ACK: u8 = 0x10;
const TCP_PSH: u8 = 0x08;

/// A frame that waits for more packets of its flow.
#[derive(Debug)]
pub(crate) struct Coalescer {
    /// Room for the TAP header, followed by the frame; empty if no frame waits.
    pending: Vec<u8>,
    /// Offsets in the waiting frame; `None` if it is not TCP, or no frame waits.
    tcp: Option<TcpOffsets>,
    /// TCP payload size of the first packet, or 0. All others except the last have the same size.
    segment_size: usize,
    packet_count: usize,
}

impl Coalescer {
    pub(crate) fn new() -> Self {
        Self {
            pending: Vec::with_capacity(VNET_HEADER_LEN + COALESCED_MAX),
            tcp: None,
            segment_size: 0,
            packet_count: 0,
        }
    }

    /// Adds a frame. `write` receives completed frames with their TAP header.
    pub(crate) fn push(&mut self, frame: &[u8], mut write: impl FnMut(&[u8])) {
        if let Some(tcp) = self.tcp.filter(|&tcp| self.continues_pending(frame, tcp)) {
            self.pending.extend_from_slice(&frame[tcp.payload_start..]);
            self.pending[VNET_HEADER_LEN + tcp.header_start + TCP_FLAGS_AT] |=
                tcp.flags(frame) & TCP_PSH;
            self.packet_count += 1;
        } else {
            self.flush(&mut write);
            self.pending.resize(VNET_HEADER_LEN, 0);
            self.pending.extend_from_slice(frame);
            self.tcp = TcpOffsets::find(frame);
            self.segment_size =
                self.tcp.map_or(0, |tcp| packet_end(frame, tcp) - tcp.payload_start);
            self.packet_count = 1;
        }
        if !self.may_grow() {
            self.flush(write);
        }
    }

    pub(crate) fn flush(&mut self, mut write: impl FnMut(&[u8])) {
        if self.pending.is_empty() {
            return;
        }
        if self.packet_count > 1
            && let Some(tcp) = self.tcp
        {
            let frame = &mut self.pending[VNET_HEADER_LEN..];
            tcp.set_lengths(frame);
            let pseudo = tcp.pseudo_sum(frame, frame.len() - tcp.header_start);
            // The kernel completes the checksum from the pseudo header's sum, folded to 16 bits.
            let at = tcp.header_start + TCP_CHECKSUM_AT;
            frame[at..at + 2].copy_from_slice(&crate::frame::fold(pseudo).to_be_bytes());
            let segment_size =
                u16::try_from(self.segment_size).expect("a packet's data is below 64 KiB");
            let header = VnetHeader::coalesced(tcp, segment_size).to_bytes();
            self.pending[..VNET_HEADER_LEN].copy_from_slice(&header);
        }
        write(&self.pending);
        self.pending.clear();
        self.tcp = None;
    }

    /// Whether further packets can follow. A shorter packet or a PSH flag ends the frame.
    fn may_grow(&self) -> bool {
        let Some(tcp) = self.tcp else { return false };
        let frame = &self.pending[VNET_HEADER_LEN..];
        let payload_len = frame.len() - tcp.payload_start;
        let all_are_full = self.segment_size > 0 && payload_len.is_multiple_of(self.segment_size);
        // Padding after the first packet would become part of the payload.
        let is_padded = self.packet_count == 1 && packet_end(frame, tcp) != frame.len();
        all_are_full && tcp.flags(frame) == TCP_ACK && !is_padded
    }

    /// Whether `frame` continues the waiting frame, which has the offsets `tcp`.
    fn continues_pending(&self, frame: &[u8], tcp: TcpOffsets) -> bool {
        let pending = &self.pending[VNET_HEADER_LEN..];
        if TcpOffsets::find(frame) != Some(tcp) || packet_end(frame, tcp) != frame.len() {
            return false;
        }
        let payload_len = frame.len() - tcp.payload_start;
        let pending_len =
            u32::try_from(pending.len() - tcp.payload_start).expect("a frame is below 4 GiB");
        let next_sequence = tcp.sequence(pending).wrapping_add(pending_len);
        payload_len > 0
            && payload_len <= self.segment_size
            && pending.len() + payload_len < COALESCED_MAX
            && tcp.sequence(frame) == next_sequence
            && tcp.flags(frame) & !TCP_PSH == TCP_ACK
            && same_flow(pending, frame, tcp)
    }
}

/// End of the packet according to its length field, which can be wrong. Padding may follow.
fn packet_end(frame: &[u8], tcp: TcpOffsets) -> usize {
    let ip = &frame[ETHERNET_LEN..];
    let length_at = |at: usize| usize::from(u16::from_be_bytes([ip[at], ip[at + 1]]));
    let end = match tcp.family {
        Family::V4 => ETHERNET_LEN + length_at(2),
        Family::V6 => ETHERNET_LEN + IPV6_HEADER_LEN + length_at(4),
    };
    end.clamp(tcp.payload_start, frame.len().max(tcp.payload_start))
}

/// Whether the headers are equal except for length, ID, checksums, sequence number and PSH.
fn same_flow(pending: &[u8], frame: &[u8], tcp: TcpOffsets) -> bool {
    let same = |from: usize, to: usize| pending[from..to] == frame[from..to];
    let same_ip = |from: usize, to: usize| same(ETHERNET_LEN + from, ETHERNET_LEN + to);
    let same_tcp = |from: usize, to: usize| same(tcp.header_start + from, tcp.header_start + to);
    let same_ip_header = match tcp.family {
        // Version and traffic class, then flags to protocol, then addresses.
        Family::V4 => same_ip(0, 2) && same_ip(6, 10) && same_ip(12, IPV4_HEADER_LEN),
        // Version to flow label, then everything after the length.
        Family::V6 => same_ip(0, 4) && same_ip(6, IPV6_HEADER_LEN),
    };
    // Ports, then acknowledgment number and header length, window, and all after the checksum.
    let same_tcp_header = same_tcp(0, 4)
        && same_tcp(8, TCP_FLAGS_AT)
        && same_tcp(TCP_FLAGS_AT + 1, TCP_CHECKSUM_AT)
        && same_tcp(TCP_CHECKSUM_AT + 2, tcp.payload_start - tcp.header_start);
    same(0, ETHERNET_LEN) && same_ip_header && same_tcp_header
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
        for_each_packet(header, &mut frame, &mut vec![], 0, |packet| {
            segments.push(packet.to_vec())
        })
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
            prop_assert_eq!(&frame[tcp.payload_start..], &data[..]);
            // Segmenting it again returns packets with valid checksums.
            let header = VnetHeader::from_bytes(written[0][..VNET_HEADER_LEN].try_into().unwrap());
            let mut again = vec![];
            let collect = |packet: &mut [u8]| again.push(packet.to_vec());
            for_each_packet(header, &mut frame.to_vec(), &mut vec![], 0, collect).unwrap();
            prop_assert!(again.iter().all(|packet| has_valid_checksum(packet)));
        }

        #[test]
        fn arbitrary_frames_are_never_lost(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 14..120), 0..8),
        ) {
            let total: usize = frames.iter().map(Vec::len).sum();
            let written = coalesce(&frames);
            let lengths = written.iter().map(|bytes| bytes.len() - VNET_HEADER_LEN);
            prop_assert_eq!(lengths.sum::<usize>(), total);
        }
    }

    #[test]
    fn largest_frame_of_a_sender_is_restored_as_one() {
        let payload_size = 1228; // That of a mesh, with the timestamps of TCP.
        let data = vec![1; 53 * usize::from(payload_size)];
        assert_eq!(coalesce(&segments(Family::V4, &data, payload_size)).len(), 1);
    }

    #[test]
    fn other_flows_and_gaps_are_not_coalesced() {
        let [first, mut second, third]: [Vec<u8>; 3] =
            segments(Family::V4, &[1; 1500], 500).try_into().unwrap();
        second[ETHERNET_LEN + IPV4_HEADER_LEN] ^= 1; // The source port.
        assert_eq!(coalesce(&[first.clone(), second]).len(), 2, "another port");
        assert_eq!(coalesce(&[first, third]).len(), 2, "a gap in the sequence");
    }
}
