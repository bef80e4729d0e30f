//! Decrypts packets of other nodes and delivers their frames. A [`Link`] has the WireGuard
//! sessions for one pair of keys, and a [`Segment`] is an encrypted network with its TAP device.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use boringtun::noise::{Packet, Tunn, TunnResult};
use types::network::node_mac;

use super::{Counters, HANDSHAKE_BYTES, READ_BYTES, READS_PER_TURN, Shared, increment, wait};
use crate::coalesce::Coalescer;
use crate::frame::macs;
use crate::peers::Link;
use crate::socket::Socket;
use crate::table::{Segment, Table};
use crate::{tunnel_address, vxlan};

/// Receives packets until the tunnel ends.
pub(super) fn run(shared: &Shared) {
    let mut receiver = Receiver {
        shared,
        plaintext: vec![0; READ_BYTES],
        coalescer: Coalescer::new(),
        pending_segment: None,
    };
    let mut buffer = vec![0; READ_BYTES];
    let sockets: Vec<&Socket> = std::iter::once(&shared.v4).chain(shared.v6.as_ref()).collect();
    let fds: Vec<&dyn AsFd> = sockets.iter().map(|socket| *socket as &dyn AsFd).collect();
    let no_timeout = None;
    while !shared.is_stopping.load(Ordering::Acquire) {
        let readiness = wait(&shared.wake_receive, &fds, no_timeout);
        let table = shared.table.load_full();
        for (socket, _) in sockets.iter().zip(readiness).filter(|(_, is_ready)| *is_ready) {
            for _ in 0..READS_PER_TURN {
                // It fails if the socket is empty, or reports an ICMP error for an earlier packet.
                let Ok((len, datagram_size, from)) = socket.receive(&mut buffer) else { break };
                // One read joins datagrams of equal size. That of an empty one is 0.
                for datagram in buffer[..len].chunks(datagram_size.max(1)) {
                    receiver.handle_datagram(&table, datagram, from);
                }
            }
            receiver.flush();
        }
    }
}

struct Receiver<'a> {
    shared: &'a Shared,
    plaintext: Vec<u8>,
    coalescer: Coalescer,
    /// The segment whose frame waits in `coalescer`.
    pending_segment: Option<Arc<Segment>>,
}

impl Receiver<'_> {
    fn handle_datagram(&mut self, table: &Table, datagram: &[u8], from: SocketAddr) {
        let Some(link) = self.link_of(table, datagram, from) else {
            return increment(&self.shared.counters.failed);
        };
        // Taken out and restored below, because `deliver` borrows all of `self`.
        let mut plaintext = std::mem::take(&mut self.plaintext);
        let mut input = datagram;
        loop {
            let result = link.lock().decapsulate(Some(from.ip()), input, &mut plaintext);
            match result {
                TunnResult::WriteToNetwork(packet) => {
                    self.shared.send(packet, packet.len(), **link.endpoint.load());
                    // With empty input, boringtun returns the packets queued during a handshake.
                    input = &[];
                    continue;
                }
                TunnResult::WriteToTunnelV4(packet, _) => self.deliver(table, &link, packet),
                TunnResult::Done => {}
                TunnResult::WriteToTunnelV6(..) | TunnResult::Err(_) => {
                    increment(&self.shared.counters.failed);
                }
            }
            break;
        }
        self.plaintext = plaintext;
    }

    /// Finds the link of a datagram. Handshakes with an invalid `mac1` field are dropped before
    /// any expensive cryptography.
    fn link_of(&self, table: &Table, datagram: &[u8], from: SocketAddr) -> Option<Arc<Link>> {
        let receiver_index = match Tunn::parse_incoming_packet(datagram).ok()? {
            Packet::HandshakeInit(_) => return self.link_of_handshake(table, datagram, from),
            Packet::HandshakeResponse(packet) => packet.receiver_idx,
            Packet::PacketCookieReply(packet) => packet.receiver_idx,
            Packet::PacketData(packet) => packet.receiver_idx,
        };
        // The upper 24 bits, the slot, identify the link; the lower eight identify its session.
        let slot = receiver_index >> 8;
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
                    let peer_key = key.initiator(&packet)?;
                    return table.link_between(key.public, peer_key).cloned();
                }
                // Under load, the sender must first prove its address with this cookie.
                Err(TunnResult::WriteToNetwork(reply)) => {
                    self.shared.send(reply, reply.len(), from);
                    return None;
                }
                Ok(_) | Err(_) => {} // It may be for the next key.
            }
        }
        None
    }

    /// Writes the frame of a decrypted packet to its device, if the peer owns its source addresses.
    fn deliver(&mut self, table: &Table, link: &Link, packet: &[u8]) {
        let counters = &self.shared.counters;
        let is_from_peer = |header: &vxlan::VxlanPacket| {
            header.from == tunnel_address(link.peer_index)
                && header.to == tunnel_address(table.own_index)
        };
        let Some(header) = vxlan::read(packet).filter(is_from_peer) else {
            return increment(&counters.spoofed);
        };
        let Some(segment) = table.segments.get(&header.vni) else {
            return increment(&counters.unknown);
        };
        let frame = &packet[header.frame_start..];
        let Some((destination, source)) = macs(frame) else { return increment(&counters.failed) };
        // The source must be a container on the peer, or the peer's bridge of the ingress network.
        if segment.peer_of(source) != Some(link.peer_index) && source != node_mac(link.peer_index) {
            return increment(&counters.spoofed);
        }
        // The lowest bit marks broadcast and multicast frames, which never cross the tunnel.
        if destination[0] & 1 != 0 {
            return increment(&counters.unknown);
        }
        if self.pending_segment.as_ref().is_none_or(|pending| !Arc::ptr_eq(pending, segment)) {
            self.flush();
            self.pending_segment = Some(segment.clone());
        }
        self.coalescer.push(frame, |bytes| write_to_device(segment, bytes, counters));
    }

    fn flush(&mut self) {
        if let Some(segment) = self.pending_segment.take() {
            self.coalescer.flush(|bytes| write_to_device(&segment, bytes, &self.shared.counters));
        }
    }
}

fn write_to_device(segment: &Segment, bytes: &[u8], counters: &Counters) {
    match segment.device.write(bytes) {
        Ok(()) => increment(&counters.opened),
        Err(error) => {
            tracing::debug!(%error, vni = segment.vni, "failed to write to a network device");
            increment(&counters.failed);
        }
    }
}
