//! Encrypts the frames of the devices and sends them to other nodes. A [`Segment`] is an encrypted
//! network with its TAP device, and a [`Link`] has the WireGuard sessions for one pair of keys.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use boringtun::noise::TunnResult;
use types::network::{Mac, node_mac};

use super::{HANDSHAKE_BYTES, READ_BYTES, READS_PER_TURN, Shared, count, wait};
use crate::frame::{flow_hash, macs};
use crate::peers::Link;
use crate::segment::{VNET_HEADER_LEN, VnetHeader, for_each_packet};
use crate::table::{Segment, Table};
use crate::{WIREGUARD_OVERHEAD_BYTES, neighbor, tunnel_address, vxlan};

/// Encrypted bytes collected before they are sent.
const BATCH_BYTES: usize = 128 * 1024;

/// Reads frames from the devices until the tunnel ends.
pub(super) fn run(shared: &Shared) {
    let mut worker = TxWorker::new(shared);
    let mut buffer = vec![0; READ_BYTES];
    while !shared.is_stopping.load(Ordering::Acquire) {
        let table = shared.table.load_full();
        let segments: Vec<_> = table.segments.values().cloned().collect();
        let fds: Vec<&dyn AsFd> =
            segments.iter().map(|segment| &*segment.device as &dyn AsFd).collect();
        let ready = wait(&shared.wake_transmit, &fds, None);
        for (segment, _) in segments.iter().zip(ready).filter(|(_, ready)| *ready) {
            for _ in 0..READS_PER_TURN {
                match segment.device.read(&mut buffer) {
                    Ok(len) => worker.handle_frame(&table, segment, &mut buffer[..len]),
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

struct TxWorker<'a> {
    shared: &'a Shared,
    /// Buffers for one packet of a frame, and for that packet with its VXLAN header.
    scratch: Vec<u8>,
    plaintext: Vec<u8>,
    batch: Batch,
}

/// Encrypted packets of one size; the last one may be shorter.
struct Batch {
    bytes: Vec<u8>,
    /// Number of bytes in use.
    len: usize,
    packet_size: usize,
}

impl<'a> TxWorker<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            scratch: Vec::with_capacity(READ_BYTES),
            plaintext: Vec::with_capacity(READ_BYTES),
            batch: Batch { bytes: vec![0; BATCH_BYTES + READ_BYTES], len: 0, packet_size: 0 },
        }
    }

    fn handle_frame(&mut self, table: &Table, segment: &Segment, bytes: &mut [u8]) {
        let counters = &self.shared.counters;
        let Some((header, frame)) = bytes.split_first_chunk_mut::<VNET_HEADER_LEN>() else {
            return count(&counters.failed);
        };
        let header = VnetHeader::read(*header);
        let Some((to, _)) = macs(frame) else { return count(&counters.failed) };
        // The lowest bit marks broadcast and multicast addresses.
        if to[0] & 1 != 0 {
            return self.answer_neighbor_request(segment, frame);
        }
        let peer = segment.peer_of(to).or_else(|| peer_with_bridge_mac(table, to));
        let link =
            peer.and_then(|peer| table.peers.get(&peer)).and_then(|peer| peer.sending_link());
        match link {
            Some(link) => self.send(table, segment.vni, link, header, frame),
            None => count(&counters.unknown),
        }
    }

    /// Answers an ARP or ND request. All other broadcasts are dropped.
    fn answer_neighbor_request(&self, segment: &Segment, frame: &[u8]) {
        let counters = &self.shared.counters;
        let found = neighbor::requested_address(frame)
            .and_then(|address| Some((address, segment.resolve(address)?)));
        let Some((address, mac)) = found else { return count(&counters.unknown) };
        let mut bytes = vec![0; VNET_HEADER_LEN];
        bytes.extend(neighbor::answer(frame, address, mac));
        match segment.device.write(&bytes) {
            Ok(()) => count(&counters.answered),
            Err(_) => count(&counters.failed),
        }
    }

    /// Splits a frame into packets, wraps each in VXLAN, and encrypts and sends them.
    fn send(&mut self, table: &Table, vni: u32, link: &Link, header: VnetHeader, frame: &mut [u8]) {
        let Self { shared, scratch, plaintext, batch } = self;
        let endpoint = **link.endpoint.load();
        let source_port = flow_hash(frame);
        let from = tunnel_address(table.index);
        let to = tunnel_address(link.peer);
        let mut sessions = link.lock();
        let split = for_each_packet(header, frame, scratch, |packet| {
            plaintext.clear();
            plaintext.resize(vxlan::HEADER_LEN, 0);
            plaintext.extend_from_slice(packet);
            if plaintext.len() > usize::from(u16::MAX) {
                return count(&shared.counters.failed);
            }
            vxlan::write(plaintext, from, to, vni, source_port);
            batch.make_room(plaintext.len() + WIREGUARD_OVERHEAD_BYTES, |bytes, packet_size| {
                shared.send(bytes, packet_size, endpoint)
            });
            match sessions.encapsulate(plaintext, batch.room()) {
                TunnResult::WriteToNetwork(sealed) => {
                    let len = sealed.len();
                    batch.add(len, |bytes, packet_size| shared.send(bytes, packet_size, endpoint));
                    count(&shared.counters.sealed);
                }
                // The session keeps the packet until its handshake completes.
                TunnResult::Done => {}
                TunnResult::Err(_)
                | TunnResult::WriteToTunnelV4(..)
                | TunnResult::WriteToTunnelV6(..) => count(&shared.counters.failed),
            }
        });
        drop(sessions);
        if split.is_err() {
            count(&shared.counters.failed);
        }
        batch.flush(|bytes, packet_size| shared.send(bytes, packet_size, endpoint));
    }
}

/// The index of the peer whose ingress bridge has this MAC address, which ends with that index.
fn peer_with_bridge_mac(table: &Table, mac: Mac) -> Option<u32> {
    let index = u32::from_be_bytes([mac[2], mac[3], mac[4], mac[5]]);
    (mac == node_mac(index) && table.peers.contains_key(&index)).then_some(index)
}

impl Batch {
    /// Buffer for the next packet.
    fn room(&mut self) -> &mut [u8] {
        &mut self.bytes[self.len..]
    }

    fn make_room(&mut self, len: usize, send: impl FnMut(&[u8], usize)) {
        // Without a session, boringtun writes a handshake instead of the packet.
        if self.bytes.len() - self.len < len.max(HANDSHAKE_BYTES) {
            self.flush(send);
        }
    }

    /// Adds the packet of `len` bytes that was written to [`Self::room`].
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
            self.flush(send);
        }
    }

    fn flush(&mut self, mut send: impl FnMut(&[u8], usize)) {
        if self.len > 0 {
            send(&self.bytes[..self.len], self.packet_size);
            self.len = 0;
        }
    }
}
