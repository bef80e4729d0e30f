//! Decrypts packets of other nodes and delivers their frames. A [`Link`] has the WireGuard
//! sessions for one pair of keys, and a [`Segment`] is an encrypted network with its TAP device.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use boringtun::noise::{Packet, Tunn, TunnResult};
use types::network::node_mac;

use super::{
    COOKIE_REPLY, Counters, HANDSHAKE_BYTES, READ_BYTES, READS_PER_TURN, Shared, increment, wait,
};
use crate::coalesce::Coalescer;
use crate::frame::macs;
use crate::mesh::{self, Probe};
use crate::path::Traffic;
use crate::peers::Link;
use crate::socket::{Endpoint, Socket};
use crate::table::{Segment, Table};
use crate::{WIREGUARD_OVERHEAD_BYTES, vxlan};

/// Receives packets until the tunnel ends.
pub(super) fn run(shared: &Shared) {
    let mut receiver = Receiver {
        shared,
        plaintext: vec![0; READ_BYTES],
        forwarded: Vec::new(),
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
    /// A packet for another node, which this one has encrypted again as its relay.
    forwarded: Vec<u8>,
    coalescer: Coalescer,
    /// The segment whose frame waits in `coalescer`.
    pending_segment: Option<Arc<Segment>>,
}

impl Receiver<'_> {
    fn handle_datagram(&mut self, table: &Table, datagram: &[u8], from: Endpoint) {
        let Some(link) = self.link_of(table, datagram, from) else {
            return increment(&self.shared.counters.failed);
        };
        // Taken out and restored below, because `deliver` borrows all of `self`.
        let mut plaintext = std::mem::take(&mut self.plaintext);
        let mut input = datagram;
        loop {
            let result = link.lock().decapsulate(Some(from.remote.ip()), input, &mut plaintext);
            if table.is_mesh && is_authentic(input, &result) {
                link.path.lock().note_received(from);
            }
            match result {
                TunnResult::WriteToNetwork(packet) => {
                    self.shared.send_message(link, packet);
                    // With empty input, boringtun returns the packets queued during a handshake.
                    input = &[];
                    continue;
                }
                TunnResult::WriteToTunnelV4(packet, _) => self.deliver(table, link, packet),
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
    fn link_of<'t>(
        &self,
        table: &'t Table,
        datagram: &[u8],
        from: Endpoint,
    ) -> Option<&'t Arc<Link>> {
        let receiver_index = match Tunn::parse_incoming_packet(datagram).ok()? {
            Packet::HandshakeInit(_) => return self.link_of_handshake(table, datagram, from),
            Packet::HandshakeResponse(packet) => packet.receiver_idx,
            Packet::PacketCookieReply(packet) => packet.receiver_idx,
            Packet::PacketData(packet) => packet.receiver_idx,
        };
        // The upper 24 bits, the slot, identify the link; the lower eight identify its session.
        let slot = receiver_index >> 8;
        table.links.get(&slot)
    }

    fn link_of_handshake<'t>(
        &self,
        table: &'t Table,
        datagram: &[u8],
        from: Endpoint,
    ) -> Option<&'t Arc<Link>> {
        let mut cookie = [0; HANDSHAKE_BYTES];
        for key in &table.keys {
            match key.limiter.verify_packet(Some(from.remote.ip()), datagram, &mut cookie) {
                Ok(Packet::HandshakeInit(packet)) => {
                    let peer_key = key.initiator(&packet)?;
                    return table.link_between(key.public, peer_key);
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

    /// Delivers, forwards or drops a decrypted packet, as the module [`mesh`] describes.
    fn deliver(&mut self, table: &Table, link: &Link, packet: &[u8]) {
        let counters = &self.shared.counters;
        let Some((from, to)) = mesh::nodes(packet) else { return increment(&counters.spoofed) };
        if mesh::traffic(packet) == Traffic::Gossip {
            link.path.lock().note_gossip_received();
        }
        let is_direct = from == link.peer_index;
        if to != table.own_index {
            let destination = table.peers.get(&to).filter(|_| table.is_mesh && is_direct);
            return match destination.and_then(|peer| peer.sending_link()) {
                Some(next_link) => self.forward(next_link, packet),
                None => increment(&counters.spoofed),
            };
        }
        if !is_direct {
            let sender = table.peers.get(&from).filter(|_| table.relays.contains(&link.peer_index));
            let Some(sender) = sender else { return increment(&counters.spoofed) };
            sender.path.lock().note_relayed(Instant::now());
        }
        if let Some(header) = vxlan::read(packet) {
            return self.deliver_frame(table, from, &header, packet);
        }
        match (&table.mesh_device, Probe::parse(packet).filter(|_| is_direct)) {
            (_, Some(Probe::Request)) => self.shared.send_probe(table, link, Probe::Answer),
            (_, Some(Probe::Answer)) => link.path.lock().note_answer(Instant::now()),
            (Some(device), None) if mesh::is_admitted(packet) => match device.write(packet) {
                Ok(()) => increment(&counters.opened),
                Err(_) => increment(&counters.failed),
            },
            (_, None) => increment(&counters.spoofed),
        }
    }

    fn forward(&mut self, link: &Link, packet: &[u8]) {
        link.path.lock().note_sent(mesh::traffic(packet));
        // Without a session, boringtun writes a handshake instead of the packet.
        self.forwarded.resize((packet.len() + WIREGUARD_OVERHEAD_BYTES).max(HANDSHAKE_BYTES), 0);
        self.shared.seal_and_send(link, packet, &mut self.forwarded);
    }

    /// Writes the frame in a VXLAN packet to its device, if the node `sender` owns its source.
    fn deliver_frame(
        &mut self,
        table: &Table,
        sender: u32,
        header: &vxlan::VxlanPacket,
        packet: &[u8],
    ) {
        let counters = &self.shared.counters;
        let Some(segment) = table.segments.get(&header.vni) else {
            return increment(&counters.unknown);
        };
        let frame = &packet[header.frame_start..];
        let Some((destination, source)) = macs(frame) else { return increment(&counters.failed) };
        // The source must be a container on the peer, or the peer's bridge of the ingress network.
        if segment.peer_of(source) != Some(sender) && source != node_mac(sender) {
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

/// Whether a datagram is proven to come from the peer, and is not a replay. Anyone who has seen a
/// handshake can send a cookie or cause one, so neither counts.
fn is_authentic(datagram: &[u8], result: &TunnResult<'_>) -> bool {
    let is_accepted = match result {
        TunnResult::Err(_) => false,
        TunnResult::WriteToNetwork(reply) => reply[0] != COOKIE_REPLY,
        TunnResult::Done | TunnResult::WriteToTunnelV4(..) | TunnResult::WriteToTunnelV6(..) => {
            true
        }
    };
    is_accepted && datagram.first().is_some_and(|kind| *kind != COOKIE_REPLY)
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
