//! Encrypts the frames of the devices and sends them to other nodes. A [`Segment`] is an encrypted
//! network with its TAP device (not a TCP segment), and a *link* has the sessions for two keys.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use boringtun::noise::TunnResult;
use types::network::{Mac, node_mac};

use super::{READ_BYTES, READS_PER_TURN, Shared, increment, wait};
use crate::device::Device;
use crate::frame::{flow_hash, macs};
use crate::path::Traffic;
use crate::segment::{VNET_HEADER_LEN, VnetHeader, for_each_packet};
use crate::socket::{Endpoint, packets_per_call};
use crate::table::{Segment, Table};
use crate::{mesh, neighbor, tunnel_address, vxlan};

/// Reads frames from the devices until the tunnel ends.
pub(super) fn run(shared: &Shared) {
    let mut transmitter = Transmitter::new(shared);
    let mut buffer = vec![0; READ_BYTES];
    while !shared.is_stopping.load(Ordering::Acquire) {
        let table = shared.table.load_full();
        let segments: Vec<_> = table.segments.values().cloned().collect();
        let devices = segments.iter().map(|segment| &segment.device).chain(&table.mesh_device);
        let fds: Vec<&dyn AsFd> = devices.map(|device| &**device as &dyn AsFd).collect();
        let no_timeout = None;
        let readiness = wait(&shared.wake_transmit, &fds, no_timeout);
        if let Some(device) = table.mesh_device.as_ref().filter(|_| readiness[segments.len()]) {
            transmitter.read_mesh_device(&table, device, &mut buffer);
        }
        for (segment, _) in segments.iter().zip(readiness).filter(|(_, is_ready)| *is_ready) {
            for _ in 0..READS_PER_TURN {
                match segment.device.read(&mut buffer) {
                    Ok(len) => transmitter.handle_frame(&table, segment, &mut buffer[..len]),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => {
                        tracing::debug!(%error, vni = segment.vni, "failed to read from a network device");
                        break;
                    }
                }
            }
            transmitter.batch.flush(|bytes, size, to| shared.send(bytes, size, to));
        }
    }
}

struct Transmitter<'a> {
    shared: &'a Shared,
    /// One packet of a frame, with its VXLAN header.
    plaintext: Vec<u8>,
    batch: Batch,
}

/// Encrypted packets for one call with UDP segmentation offload, which requires one destination and
/// one size; the last may be shorter. The methods pass a finished batch to `send`.
struct Batch {
    /// Has room for one more packet beyond the limit of a call.
    bytes: Vec<u8>,
    /// Number of bytes in use.
    len: usize,
    packet_size: usize,
    /// `None` while the batch is empty.
    to: Option<Endpoint>,
}

impl<'a> Transmitter<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, plaintext: Vec::with_capacity(READ_BYTES), batch: Batch::new() }
    }

    /// Sends the packets of the node itself to other nodes.
    fn read_mesh_device(&mut self, table: &Table, device: &Device, buffer: &mut [u8]) {
        for _ in 0..READS_PER_TURN {
            let Ok(len) = device.read(buffer) else { return };
            let packet = &buffer[..len];
            let own_packet = mesh::nodes(packet).filter(|(from, _)| *from == table.own_index);
            match own_packet.and_then(|(_, to)| table.next_hop(to, mesh::traffic(packet))) {
                Some(link) => self.shared.seal_and_send(link, packet, self.batch.free_space()),
                None => increment(&self.shared.counters.unknown),
            }
        }
    }

    fn handle_frame(&mut self, table: &Table, segment: &Segment, bytes: &mut [u8]) {
        let counters = &self.shared.counters;
        let Some((header, frame)) = bytes.split_first_chunk_mut::<VNET_HEADER_LEN>() else {
            return increment(&counters.failed);
        };
        let header = VnetHeader::from_bytes(*header);
        let Some((destination, _)) = macs(frame) else { return increment(&counters.failed) };
        // The lowest bit marks broadcast and multicast addresses.
        if destination[0] & 1 != 0 {
            return self.answer_neighbor_request(segment, frame);
        }
        let index =
            segment.peer_of(destination).or_else(|| peer_with_bridge_mac(table, destination));
        match index {
            Some(index) => self.send(table, segment.vni, index, header, frame),
            None => increment(&counters.unknown),
        }
    }

    /// Answers an ARP or ND request. All other broadcasts are dropped.
    fn answer_neighbor_request(&self, segment: &Segment, frame: &[u8]) {
        let counters = &self.shared.counters;
        let found = neighbor::requested_address(frame)
            .and_then(|address| Some((address, segment.resolve(address)?)));
        let Some((address, mac)) = found else { return increment(&counters.unknown) };
        let mut bytes = vec![0; VNET_HEADER_LEN];
        bytes.extend(neighbor::answer(frame, address, mac));
        match segment.device.write(&bytes) {
            Ok(()) => increment(&counters.answered),
            Err(_) => increment(&counters.failed),
        }
    }

    /// Splits a frame into packets, wraps each in VXLAN, and encrypts them into the batch. The next
    /// frame continues that batch, because the largest frames do not fit into one call.
    fn send(&mut self, table: &Table, vni: u32, peer: u32, header: VnetHeader, frame: &mut [u8]) {
        let Self { shared, plaintext, batch } = self;
        let Some(link) = table.next_hop(peer, Traffic::Other) else {
            return increment(&shared.counters.unknown);
        };
        let Some(endpoint) = link.path.lock().endpoints().next() else { return };
        let vxlan_source_port = flow_hash(frame);
        let send = |bytes: &[u8], size, to| shared.send(bytes, size, to);
        let from = tunnel_address(table.own_index);
        let to = tunnel_address(peer);
        let result = for_each_packet(header, frame, plaintext, vxlan::HEADER_LEN, |packet| {
            if packet.len() > usize::from(u16::MAX) {
                return increment(&shared.counters.failed); // It exceeds the length field of IPv4.
            }
            vxlan::write(packet, from, to, vni, vxlan_source_port);
            // The lock ends before the batch is sent, so that `tunnel-in` does not wait for that.
            let result = link.lock().encapsulate(packet, batch.free_space());
            match result {
                TunnResult::WriteToNetwork(sealed) => {
                    let len = sealed.len();
                    batch.add(len, endpoint, send);
                    increment(&shared.counters.sealed);
                }
                // The session keeps the packet until its handshake completes.
                TunnResult::Done => {}
                TunnResult::Err(_)
                | TunnResult::WriteToTunnelV4(..)
                | TunnResult::WriteToTunnelV6(..) => increment(&shared.counters.failed),
            }
        });
        if result.is_err() {
            increment(&shared.counters.failed);
        }
    }
}

/// The index of the peer whose ingress bridge has this MAC address, which ends with that index.
fn peer_with_bridge_mac(table: &Table, mac: Mac) -> Option<u32> {
    let index = u32::from_be_bytes([mac[2], mac[3], mac[4], mac[5]]);
    (mac == node_mac(index) && table.peers.contains_key(&index)).then_some(index)
}

impl Batch {
    fn new() -> Self {
        Self { bytes: vec![0; 2 * READ_BYTES], len: 0, packet_size: 0, to: None }
    }

    fn free_space(&mut self) -> &mut [u8] {
        &mut self.bytes[self.len..]
    }

    /// Adds the packet of `len` bytes that was written to [`Self::free_space`].
    fn add(&mut self, len: usize, to: Endpoint, mut send: impl FnMut(&[u8], usize, Endpoint)) {
        if self.to != Some(to) || len > self.packet_size {
            let start = self.len;
            self.flush(&mut send);
            self.bytes.copy_within(start..start + len, 0);
            self.packet_size = len;
            self.to = Some(to);
        }
        self.len += len;
        // Only the last packet may be shorter.
        if len < self.packet_size || self.len >= packets_per_call(len) * len {
            self.flush(send);
        }
    }

    fn flush(&mut self, mut send: impl FnMut(&[u8], usize, Endpoint)) {
        if let Some(to) = self.to.take() {
            send(&self.bytes[..self.len], self.packet_size, to);
            self.len = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    proptest! {
        #[test]
        fn batches_keep_packets_with_their_order_and_destination(
            runs in proptest::collection::vec(
                (select(vec![60, 1362, 9000, 65_567]), 1..3u16, 1..70usize),
                0..6,
            ),
        ) {
            let mut batch = Batch::new();
            let mut added = vec![];
            let mut sent = vec![];
            let mut send = |bytes: &[u8], size, to| {
                assert!(bytes.len() <= packets_per_call(size) * size, "a batch needs one call");
                sent.extend(bytes.chunks(size).map(|packet| (packet.to_vec(), to)));
            };
            for (len, port, count) in runs {
                let to = Endpoint::from(std::net::SocketAddr::from(([192, 0, 2, 1], port)));
                for number in (0..u8::MAX).take(count) {
                    let packet = vec![number; len];
                    batch.free_space()[..len].copy_from_slice(&packet);
                    batch.add(len, to, &mut send);
                    added.push((packet, to));
                }
            }
            batch.flush(send);
            prop_assert!(sent == added);
        }
    }
}
