//! Decrypts packets of other nodes and delivers their frames.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use boringtun::noise::{Packet, Tunn, TunnResult};
use types::network::node_mac;

use super::{Counters, HANDSHAKE_BYTES, READ_BYTES, Shared, TURN_FRAMES, count, wait};
use crate::coalesce::Coalescer;
use crate::frame::macs;
use crate::peers::Link;
use crate::socket::Socket;
use crate::table::{Segment, Table};
use crate::{tunnel_address, vxlan};

/// Receives packets until the tunnel ends.
pub(super) fn run(shared: &Shared) {
    let mut worker =
        RxWorker { shared, opened: vec![0; READ_BYTES], joiner: Coalescer::new(), joining: None };
    let mut buffer = vec![0; READ_BYTES];
    while !shared.ends.load(Ordering::Acquire) {
        let sockets: Vec<&Socket> = std::iter::once(&shared.v4).chain(&shared.v6).collect();
        let fds: Vec<&dyn AsFd> = sockets.iter().map(|socket| *socket as &dyn AsFd).collect();
        let ready = wait(&shared.wakes[1], &fds, None);
        let table = shared.table.load_full();
        for (socket, _) in sockets.iter().zip(ready).filter(|(_, ready)| *ready) {
            for _ in 0..TURN_FRAMES {
                match socket.receive(&mut buffer) {
                    Ok((len, size, from)) => {
                        for datagram in buffer[..len].chunks(size.max(1)) {
                            worker.datagram(&table, datagram, from);
                        }
                    }
                    // Includes errors that the network reports for earlier packets.
                    Err(_) => break,
                }
            }
            worker.flush();
        }
    }
}

/// Decrypts packets and delivers their frames.
struct RxWorker<'a> {
    shared: &'a Shared,
    opened: Vec<u8>,
    joiner: Coalescer,
    joining: Option<Arc<Segment>>,
}

impl RxWorker<'_> {
    fn datagram(&mut self, table: &Table, datagram: &[u8], from: SocketAddr) {
        let Some(link) = self.link_of(table, datagram, from) else {
            return count(&self.shared.counters.failed);
        };
        let mut opened = std::mem::take(&mut self.opened);
        let mut input = datagram;
        loop {
            let mut tunn = link.lock();
            let result = tunn.decapsulate(Some(from.ip()), input, &mut opened);
            drop(tunn);
            match result {
                TunnResult::WriteToNetwork(packet) => {
                    self.shared.send(packet, packet.len(), **link.endpoint.load());
                    // Packets may have waited for the handshake.
                    input = &[];
                    continue;
                }
                TunnResult::WriteToTunnelV4(packet, _) => self.deliver(table, &link, packet),
                TunnResult::Done => {}
                TunnResult::WriteToTunnelV6(..) | TunnResult::Err(_) => {
                    count(&self.shared.counters.failed);
                }
            }
            break;
        }
        self.opened = opened;
    }

    /// Finds the link of a datagram. Packets without a valid first MAC cause no expensive work.
    fn link_of(&self, table: &Table, datagram: &[u8], from: SocketAddr) -> Option<Arc<Link>> {
        // The receiver's index consists of the link's slot and eight bits for the session.
        let slot = match Tunn::parse_incoming_packet(datagram).ok()? {
            Packet::HandshakeInit(_) => return self.link_of_handshake(table, datagram, from),
            Packet::HandshakeResponse(packet) => packet.receiver_idx,
            Packet::PacketCookieReply(packet) => packet.receiver_idx,
            Packet::PacketData(packet) => packet.receiver_idx,
        } >> 8;
        table.links.get(&slot).cloned()
    }

    fn link_of_handshake(
        &self,
        table: &Table,
        datagram: &[u8],
        from: SocketAddr,
    ) -> Option<Arc<Link>> {
        let mut cookie = [0; HANDSHAKE_BYTES];
        for key in &table.keys {
            match key.limiter.verify_packet(Some(from.ip()), datagram, &mut cookie) {
                Ok(Packet::HandshakeInit(packet)) => {
                    let theirs = key.initiator(&packet)?;
                    return table.link_between(key.public, theirs).cloned();
                }
                Err(TunnResult::WriteToNetwork(reply)) => {
                    self.shared.send(reply, reply.len(), from);
                    return None;
                }
                Ok(_) | Err(_) => {}
            }
        }
        None
    }

    fn deliver(&mut self, table: &Table, link: &Link, packet: &[u8]) {
        let counters = &self.shared.counters;
        let carried = vxlan::read(packet).filter(|carried| {
            carried.from == tunnel_address(link.peer) && carried.to == tunnel_address(table.index)
        });
        let Some(carried) = carried else {
            return count(&counters.spoofed);
        };
        let Some(segment) = table.segments.get(&carried.vni) else {
            return count(&counters.unknown);
        };
        let frame = &packet[carried.offset..];
        let Some((to, source)) = macs(frame) else {
            return count(&counters.failed);
        };
        if segment.peer_of(source) != Some(link.peer) && source != node_mac(link.peer) {
            return count(&counters.spoofed);
        }
        // Broadcast and multicast frames never cross the tunnel.
        if to[0] & 1 != 0 {
            return count(&counters.unknown);
        }
        if self.joining.as_ref().is_none_or(|joining| !Arc::ptr_eq(joining, segment)) {
            self.flush();
            self.joining = Some(segment.clone());
        }
        self.joiner.push(frame, |bytes| put(segment, bytes, counters));
    }

    fn flush(&mut self) {
        if let Some(segment) = self.joining.take() {
            self.joiner.flush(|bytes| put(&segment, bytes, &self.shared.counters));
        }
    }
}

fn put(segment: &Segment, bytes: &[u8], counters: &Counters) {
    match segment.device.write(bytes) {
        Ok(()) => count(&counters.opened),
        Err(error) => {
            tracing::debug!(%error, vni = segment.vni, "failed to write to a network device");
            count(&counters.failed);
        }
    }
}
