//! SWIM failure detection as a state machine: packets and timer events in, packets and timers out.
//!
//! The crate foca implements the protocol. [`Swim`] adds the peers that the managers have named,
//! and contacts the *silent* ones: those that are dead or have not answered yet. *News* are changes
//! of a node's state that others must learn. The caller owns the socket and the timers:
//!
//! ```text
//! set_peers([B])            B is silent
//! on_timer(ContactSilent)   take_effects: Send(B, announcement), Schedule(500 ms, ContactSilent)
//! receive(B's reply)        take_changes: B is up
//! ```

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
const PROBE_RTT: Duration = Duration::from_millis(70);

/// Time for a suspected node to refute the suspicion.
pub const SUSPICION: Duration = Duration::from_millis(400);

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
    /// Whether a node came or went since the last [`Self::take_changes`].
    has_changed: bool,
    /// Position in `silent` of the peer that is contacted next.
    next_contact: usize,
    /// Peers that are dead or have not answered yet.
    silent: Vec<Identity>,
    /// The target and the number of the last probe, until the target has answered.
    pending_probe: Option<(NodeId, u8)>,
}

impl Swim {
    /// Creates a node that knows no other node, with its initial effects.
    #[must_use]
    pub fn new(identity: Identity, seed: [u8; 32]) -> Self {
        let random = StdRng::from_seed(seed);
        let mut swim = Self {
            node: identity.node,
            foca: Foca::new(identity, config(1), random, Codec),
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
        // In this file, errors of foca are ignored: they mean an invalid packet or a late timer
        // event, and neither changes the state.
        let _ = self.foca.set_config(config(peers.len() + 1));
        self.peers = peers;
        self.note_change();
        self.collect_effects();
    }

    /// Handles a received message.
    pub fn receive(&mut self, content: &[u8]) {
        let Ok(header) = Codec.decode_header(content) else { return };
        if let Message::Ack(number) = header.message
            && self.pending_probe == Some((header.src.node, number))
        {
            self.pending_probe = None;
        }
        let is_valid = self.foca.handle_data(content, &mut self.runtime).is_ok();
        // A node that was declared dead rejoins with a greater generation number in its identity.
        // Then foca ignores packets addressed to the old identity, and sends no probes until it
        // applies an update. Nodes that rejoin at the same time would thus never find each other,
        // or notice a failure. So record the sender as alive here.
        let sender = foca::Member::new(header.src, header.src_incarnation, foca::State::Alive);
        let updates = (is_valid && header.dst.node == self.node).then_some(sender);
        let broadcast = true;
        let _ = self.foca.apply_many(updates.into_iter(), broadcast, &mut self.runtime);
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
        let state = |node| (node, known.get(&node).copied().unwrap_or_default());
        self.peers.keys().copied().map(state).collect()
    }

    fn liveness(&self) -> HashMap<NodeId, Liveness> {
        let member = |member: &foca::Member<Identity>| {
            let liveness = match member.state() {
                // A suspected node counts as up, because it can still refute the suspicion.
                foca::State::Alive | foca::State::Suspect => Liveness::Up,
                foca::State::Down => Liveness::Down,
            };
            (member.id().node, liveness)
        };
        self.foca.iter_membership_state().map(member).collect()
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
            // The generation of a silent peer is unknown, so 0 stands in for it.
            .map(|(node, address)| Identity::new(*node, 0, *address))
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
        // Counting drains the notifications. Their content is not needed.
        if std::iter::from_fn(|| self.runtime.to_notify()).count() > 0 {
            self.note_change();
        }
        while let Some((to, content)) = self.runtime.to_send() {
            if let Ok(Message::Ping(number)) =
                Codec.decode_header(&*content).map(|header| header.message)
            {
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
    // the logarithm.
    let transmissions = 6 + 2 * node_count.max(2).ilog2();
    let transmissions = u8::try_from(transmissions).unwrap_or(u8::MAX);
    let packet_bytes = PACKET_BYTES_MAX - OVERHEAD_BYTES;
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_RTT,
        suspect_to_down_after: SUSPICION,
        max_transmissions: NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MAX),
        max_packet_size: NonZeroUsize::new(packet_bytes).expect("the overhead is less"),
        remove_down_after: Some(DEAD_MEMBER_RETENTION),
        notify_down_members: true,
        ..Config::simple()
    }
}

#[cfg(test)]
mod tests;
