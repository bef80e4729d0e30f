//! SWIM failure detection as a state machine: packets and timer events in, packets and timers out.
//!
//! The crate foca implements the protocol. [`Swim`] adds the peers that the managers have named,
//! and contacts the *silent* ones: those that are dead or have not answered yet. *News* are changes
//! of a node's state that others must learn. The caller owns the socket and the timers:
//!
//! ```text
//! set_peers([B])            B is silent
//! on_timer(ContactSilent)   take_effects: Send(B, Announce), Schedule(500 ms, ContactSilent)
//! receive(B's reply)        take_changes: B is up
//! ```
//!
//! Errors of foca are ignored: they mean an invalid packet, a late timer event or a rejected
//! setting, and none of these changes the state.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use datapath_client::{Liveness, Peer, PeerStates};
use foca::{AccumulatingRuntime, Codec as _, Config, Foca, Message, NoCustomBroadcast, Timer};
use rand::SeedableRng;
use rand::rngs::StdRng;
use types::NodeId;

use super::codec::Codec;
use super::identity::Identity;
use super::seal::OVERHEAD_BYTES;

/// Interval between two probes of a node.
pub const PROBE_PERIOD: Duration = Duration::from_millis(200);

/// Time limit for a direct response before other nodes probe as well.
const PROBE_TIMEOUT: Duration = Duration::from_millis(70);

/// Time for a suspected node to refute the suspicion.
pub const SUSPICION_TIMEOUT: Duration = Duration::from_millis(400);

/// Interval for spreading news, while there is any.
const SPREAD_PERIOD: Duration = Duration::from_millis(50);

/// Interval for contacting silent peers, in case they are back.
pub const CONTACT_PERIOD: Duration = Duration::from_millis(500);

/// Maximum number of silent peers contacted at once.
const CONTACTS_MAX: usize = 4;

/// Longest packet in bytes, below the MTU of all common networks.
const PACKET_BYTES_MAX: usize = 1200;

/// How long foca remembers an identity that was declared dead.
const DEAD_MEMBER_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// Stands in for the generation of a silent peer, the number that grows with each of its rejoins.
const UNKNOWN_GENERATION: u64 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerEvent {
    /// A timer of the protocol.
    Protocol(Timer<Identity>),
    SpreadNews,
    ContactSilent,
}

/// Effects that the caller must apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message to an address.
    Send(SocketAddr, Vec<u8>),
    /// Deliver the timer event after this time.
    Schedule(Duration, TimerEvent),
}

/// A node's view of the cluster.
pub struct Swim {
    foca: Foca<Identity, Codec, StdRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Identity>,
    node: NodeId,
    peers: BTreeMap<NodeId, SocketAddr>,
    effects: Vec<Effect>,
    /// Whether a [`TimerEvent::SpreadNews`] is scheduled.
    is_spread_scheduled: bool,
    /// Whether [`Self::take_changes`] has something to report: the first states, or a change.
    has_changed: bool,
    /// Position in `silent` of the peer that is contacted next.
    next_contact: usize,
    /// Peers that are dead or have not answered yet.
    silent: Vec<Identity>,
    /// Target and number of the last probe, until it is answered. Only for [`Self::can_wait`].
    pending_probe: Option<(NodeId, u8)>,
}

impl Swim {
    /// Creates a node that knows no other node, with its initial effects.
    #[must_use]
    pub fn new(identity: Identity, seed: [u8; 32]) -> Self {
        let random = StdRng::from_seed(seed);
        let node_count = 1;
        let mut swim = Self {
            node: identity.node,
            foca: Foca::new(identity, config(node_count), random, Codec),
            runtime: AccumulatingRuntime::new(),
            peers: BTreeMap::new(),
            effects: Vec::new(),
            is_spread_scheduled: false,
            has_changed: true,
            next_contact: 0,
            silent: Vec::new(),
            pending_probe: None,
        };
        swim.effects.push(Effect::Schedule(Duration::ZERO, TimerEvent::ContactSilent));
        swim
    }

    /// Sets the peers. A removed peer is no longer contacted, but not declared dead, because other
    /// nodes may still use it.
    pub fn set_peers(&mut self, peers: &[Peer]) {
        let peers: BTreeMap<_, _> = peers
            .iter()
            .filter(|peer| peer.node != self.node)
            .map(|peer| (peer.node, peer.address))
            .collect();
        let _ = self.foca.set_config(config(peers.len() + 1));
        self.peers = peers;
        self.note_change();
        self.collect_effects();
    }

    /// Handles a received message. One that cannot be decoded is dropped.
    pub fn receive(&mut self, content: &[u8]) {
        let Ok(header) = Codec.decode_header(content) else { return };
        if let Message::Ack(number) = header.message
            && self.pending_probe == Some((header.src.node, number))
        {
            self.pending_probe = None;
        }
        let is_valid = self.foca.handle_data(content, &mut self.runtime).is_ok();
        // A node that was declared dead rejoins with a new identity. Its foca then ignores packets
        // to the old identity, and does not probe until it learns of a live member. Nodes that
        // rejoin together would thus never find each other. So record the sender as alive here.
        let sender = foca::Member::new(header.src, header.src_incarnation, foca::State::Alive);
        let alive_sender = (is_valid && header.dst.node == self.node).then_some(sender);
        let do_broadcast = true;
        let _ = self.foca.apply_many(alive_sender.into_iter(), do_broadcast, &mut self.runtime);
        self.collect_effects();
    }

    /// Whether a timer event would send nothing now, so that it can be delivered with the next
    /// event.
    pub fn can_wait(&self, event: &TimerEvent) -> bool {
        match event {
            TimerEvent::Protocol(Timer::SendIndirectProbe { .. }) => self.pending_probe.is_none(),
            TimerEvent::ContactSilent => self.silent.is_empty(),
            TimerEvent::Protocol(_) | TimerEvent::SpreadNews => false,
        }
    }

    pub fn on_timer(&mut self, event: TimerEvent) {
        match event {
            TimerEvent::Protocol(timer) => {
                let _ = self.foca.handle_timer(timer, &mut self.runtime);
            }
            TimerEvent::SpreadNews => {
                self.is_spread_scheduled = false;
                if self.foca.updates_backlog() > 0 {
                    let _ = self.foca.gossip(&mut self.runtime);
                }
            }
            TimerEvent::ContactSilent => {
                self.contact_silent_peers();
                self.effects.push(Effect::Schedule(CONTACT_PERIOD, TimerEvent::ContactSilent));
            }
        }
        self.collect_effects();
    }

    /// Returns the effects since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the state of the peers, if it may have changed since the last call.
    pub fn take_changes(&mut self) -> Option<PeerStates> {
        std::mem::take(&mut self.has_changed).then(|| self.states())
    }

    /// The state of each peer.
    pub fn states(&self) -> PeerStates {
        let known = self.liveness();
        let with_liveness = |node| (node, known.get(&node).copied().unwrap_or_default());
        self.peers.keys().copied().map(with_liveness).collect()
    }

    fn liveness(&self) -> HashMap<NodeId, Liveness> {
        let liveness_of = |member: &foca::Member<Identity>| {
            let liveness = match member.state() {
                // A suspected node counts as up, because it can still refute the suspicion.
                foca::State::Alive | foca::State::Suspect => Liveness::Up,
                foca::State::Down => Liveness::Down,
            };
            (member.id().node, liveness)
        };
        self.foca.iter_membership_state().map(liveness_of).collect()
    }

    /// Marks the states as changed, and determines the silent peers again.
    fn note_change(&mut self) {
        self.has_changed = true;
        let known = self.liveness();
        let is_silent = |node: &NodeId| known.get(node) != Some(&Liveness::Up);
        self.silent = self
            .peers
            .iter()
            .filter(|(node, _)| is_silent(node))
            .map(|(node, address)| Identity::new(*node, UNKNOWN_GENERATION, *address))
            .collect();
    }

    /// Contacts the next silent peers in turn; they respond with the nodes that they know.
    fn contact_silent_peers(&mut self) {
        let count = self.silent.len().min(CONTACTS_MAX);
        for index in 0..count {
            let peer = self.silent[(self.next_contact + index) % self.silent.len()];
            let _ = self.foca.announce(peer, &mut self.runtime);
        }
        self.next_contact = self.next_contact.wrapping_add(count);
    }

    /// Converts foca's pending notifications, packets and timers to effects.
    fn collect_effects(&mut self) {
        // Each notification means that a node came or went. Its content is not needed.
        let notification_count = std::iter::from_fn(|| self.runtime.to_notify()).count();
        if notification_count > 0 {
            self.note_change();
        }
        while let Some((to, content)) = self.runtime.to_send() {
            let message = Codec.decode_header(&*content).map(|header| header.message);
            if let Ok(Message::Ping(number)) = message {
                self.pending_probe = Some((to.node, number));
            }
            // Prefer the address from the managers, which can be newer than the one from gossip.
            let address = self.peers.get(&to.node).copied().unwrap_or(to.address);
            self.effects.push(Effect::Send(address, content.to_vec()));
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.effects.push(Effect::Schedule(after, TimerEvent::Protocol(timer)));
        }
        if !self.is_spread_scheduled && self.foca.updates_backlog() > 0 {
            self.is_spread_scheduled = true;
            self.effects.push(Effect::Schedule(SPREAD_PERIOD, TimerEvent::SpreadNews));
        }
    }
}

/// Settings for a cluster of this size.
fn config(node_count: usize) -> Config {
    // News spreads exponentially, so the number of transmissions that reaches all nodes grows with
    // the logarithm: 8 for two nodes, and 2 more each time the cluster doubles.
    let doublings = node_count.max(2).ilog2();
    let transmissions = u8::try_from(6 + 2 * doublings).unwrap_or(u8::MAX);
    let packet_bytes = PACKET_BYTES_MAX - OVERHEAD_BYTES;
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_TIMEOUT,
        suspect_to_down_after: SUSPICION_TIMEOUT,
        max_transmissions: NonZeroU8::new(transmissions).expect("the number is at least 8"),
        max_packet_size: NonZeroUsize::new(packet_bytes).expect("the overhead is less"),
        remove_down_after: Some(DEAD_MEMBER_RETENTION),
        // Otherwise a node that was declared dead by mistake would not learn that it must rejoin.
        notify_down_members: true,
        ..Config::simple()
    }
}

#[cfg(test)]
mod tests;
