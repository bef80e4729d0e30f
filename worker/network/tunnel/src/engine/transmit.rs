//! Encrypts the frames of the devices and sends them to other nodes. A [`Segment`] is an encrypted
//! network with its TAP device (not a TCP segment), and a *link* has the sessions for two keys.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use boringtun::noise::TunnResult;
use types::network::{Mac, node_mac};

use super::{HANDSHAKE_BYTES, READ_BYTES, READS_PER_TURN, Shared, increment, wait};
use crate::device::Device;
use crate::frame::{flow_hash, macs};
use crate::segment::{VNET_HEADER_LEN, VnetHeader, for_each_packet};
use crate::table::{Segment, Table};
use crate::{WIREGUARD_OVERHEAD_BYTES, mesh, neighbor, tunnel_address, vxlan};

/// Encrypted bytes collected before they are sent.
const BATCH_BYTES: usize = 128 * 1024;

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
        }
    }
}

struct Transmitter<'a> {
    shared: &'a Shared,
    packet_buffer: Vec<u8>,
    /// That packet with its VXLAN header.
    plaintext: Vec<u8>,
    batch: Batch,
}

/// Encrypted packets for one call with UDP segmentation offload, which requires one size; the last
/// may be shorter. The methods pass a finished batch and its packet size to `send`.
struct Batch {
    /// Has room for one more packet beyond [`BATCH_BYTES`].
    bytes: Vec<u8>,
    /// Number of bytes in use.
    len: usize,
    packet_size: usize,
}

impl<'a> Transmitter<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            packet_buffer: Vec::with_capacity(READ_BYTES),
            plaintext: Vec::with_capacity(READ_BYTES),
            batch: Batch { bytes: vec![0; BATCH_BYTES + READ_BYTES], len: 0, packet_size: 0 },
        }
    }

    /// Sends the packets of the node itself to other nodes.
    fn read_mesh_device(&mut self, table: &Table, device: &Device, buffer: &mut [u8]) {
        for _ in 0..READS_PER_TURN {
            let Ok(len) = device.read(buffer) else { return };
            let packet = &buffer[..len];
            let own_packet = mesh::nodes(packet).filter(|(from, _)| *from == table.own_index);
            match own_packet.and_then(|(_, to)| table.next_hop(to)) {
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

    /// Splits a frame into packets, wraps each in VXLAN, and encrypts and sends them.
    fn send(&mut self, table: &Table, vni: u32, peer: u32, header: VnetHeader, frame: &mut [u8]) {
        let Self { shared, packet_buffer, plaintext, batch } = self;
        let Some(link) = table.next_hop(peer) else { return increment(&shared.counters.unknown) };
        let Some(endpoint) = link.path.lock().endpoints().next() else { return };
        let vxlan_source_port = flow_hash(frame);
        let send = |bytes: &[u8], packet_size: usize| shared.send(bytes, packet_size, endpoint);
        let from = tunnel_address(table.own_index);
        let to = tunnel_address(peer);
        let mut sessions = link.lock();
        let result = for_each_packet(header, frame, packet_buffer, |packet| {
            plaintext.clear();
            plaintext.resize(vxlan::HEADER_LEN, 0);
            plaintext.extend_from_slice(packet);
            if plaintext.len() > usize::from(u16::MAX) {
                return increment(&shared.counters.failed); // It exceeds the length field of IPv4.
            }
            vxlan::write(plaintext, from, to, vni, vxlan_source_port);
            batch.make_room(plaintext.len() + WIREGUARD_OVERHEAD_BYTES, send);
            match sessions.encapsulate(plaintext, batch.free_space()) {
                TunnResult::WriteToNetwork(sealed) => {
                    let len = sealed.len();
                    batch.add(len, send);
                    increment(&shared.counters.sealed);
                }
                // The session keeps the packet until its handshake completes.
                TunnResult::Done => {}
                TunnResult::Err(_)
                | TunnResult::WriteToTunnelV4(..)
                | TunnResult::WriteToTunnelV6(..) => increment(&shared.counters.failed),
            }
        });
        drop(sessions);
        if result.is_err() {
            increment(&shared.counters.failed);
        }
        batch.flush(send);
    }
}

/// The index of the peer whose ingress bridge has this MAC address, which ends with that index.
fn peer_with_bridge_mac(table: &Table, mac: Mac) -> Option<u32> {
    let index = u32::from_be_bytes([mac[2], mac[3], mac[4], mac[5]]);
    (mac == node_mac(index) && table.peers.contains_key(&index)).then_some(index)
}

impl Batch {
    fn free_space(&mut self) -> &mut [u8] {
        &mut self.bytes[self.len..]
    }

    fn make_room(&mut self, len: usize, send: impl FnMut(&[u8], usize)) {
        // Without a session, boringtun writes a handshake instead of the packet.
        if self.bytes.len() - self.len < len.max(HANDSHAKE_BYTES) {
            self.flush(send);
        }
    }

    /// Adds the packet of `len` bytes that was written to [`Self::free_space`].
    fn add(&mut self, len: usize, mut send: impl FnMut(&[u8], usize)) {
        if self.len == 0 {
            self.packet_size = len;
        } else if len > self.packet_size {
            // A longer packet starts a new batch.
            send(&self.bytes[..self.len], self.packet_size);
            self.bytes.copy_within(self.len..self.len + len, 0);
            self.len = 0;
            self.packet_size = len;
        }
        self.len += len;
        if len < self.packet_size || self.len >= BATCH_BYTES {
            self.flush(send); // Only the last packet may be shorter.
        }
    }

    fn flush(&mut self, mut send: impl FnMut(&[u8], usize)) {
        if self.len > 0 {
            send(&self.bytes[..self.len], self.packet_size);
            self.len = 0;
        }
    }
}
