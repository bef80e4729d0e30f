//! The direct path to a peer: where its packets go, and whether they arrive. No I/O, no clock.
//!
//! The managers name the addresses of a peer. In a mesh, a router can hide both its address and its
//! port, so the source of its last authentic packet takes precedence. *Probes* inside of the tunnel
//! show whether the path works in both directions, and keep the mappings of routers open. While it
//! does not work, packets take a relay:
//!
//! ```text
//! 0.0 s   a probe is answered; the path carries traffic
//! 0.5 s   the next probe gets no answer, and is repeated
//! 1.5 s   packets take a relay. Handshakes go to all addresses of the peer
//! later   a probe is answered, and packets take the direct path again
//! ```
//!
//! Gossip needs no probes, because it has its own responses: a working path carries as many of its
//! packets in one direction as in the other. A packet without a counterpart counts as a lost probe.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::socket::Endpoint;

/// Time between an answer and the next probe, while the path carries traffic.
const BUSY_PERIOD: Duration = Duration::from_millis(400);
/// The same for an idle path. Some routers forget a mapping after 30 seconds.
const IDLE_PERIOD: Duration = Duration::from_secs(25);
/// Time without an answer after which the path counts as broken.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two handshakes on a broken path: first a short one, later a long one. A relay always
/// has the short one, because it cannot start a handshake with a node behind NAT.
const RETRY_PERIOD_SHORT: Duration = Duration::from_secs(1);
const RETRY_PERIOD_LONG: Duration = Duration::from_secs(5);
const SHORT_RETRIES_END: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Path {
    /// The addresses from the managers, the more promising one first.
    configured: Vec<SocketAddr>,
    /// The source and the destination of the last authentic packet. Only set in a mesh.
    learned: Option<Endpoint>,
    is_relay: bool,
    is_working: bool,
    /// Whether a packet other than gossip was sent since the last probe.
    has_traffic: bool,
    /// The number of gossip packets sent, minus those received.
    gossip_balance: i32,
    /// The time of the tick since which that number has been positive.
    unbalanced_since: Option<Instant>,
    /// Whether a packet has arrived while the path counts as broken, so that a probe is promising.
    has_received: bool,
    answered_at: Option<Instant>,
    /// The time of the first probe that has no answer yet.
    waiting_since: Option<Instant>,
    retried_at: Option<Instant>,
}

/// The kind of a packet, which decides how its path is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    Gossip,
    Other,
}

/// The packets that are due on a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Nothing,
    Probe,
    HandshakeAndProbe,
}

impl Path {
    pub(crate) fn configure(&mut self, addresses: Vec<SocketAddr>, is_relay: bool) {
        self.configured = addresses;
        self.is_relay = is_relay;
    }

    /// The destinations of a handshake. The first one also receives all other packets.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = Endpoint> {
        let others = self.configured.iter().filter(|address| Some(**address) != self.learned());
        self.learned.into_iter().chain(others.copied().map(Endpoint::from))
    }

    pub(crate) fn learned(&self) -> Option<SocketAddr> {
        self.learned.map(|endpoint| endpoint.remote)
    }

    pub(crate) fn is_working(&self) -> bool {
        self.is_working
    }

    pub(crate) fn note_sent(&mut self, traffic: Traffic) {
        match traffic {
            Traffic::Gossip => self.gossip_balance = self.gossip_balance.saturating_add(1),
            Traffic::Other => self.has_traffic = true,
        }
    }

    pub(crate) fn note_gossip_received(&mut self) {
        self.gossip_balance = self.gossip_balance.saturating_sub(1);
        if self.gossip_balance <= 0 {
            self.unbalanced_since = None;
        }
    }

    /// Records an authentic packet that is not a replay.
    pub(crate) fn note_received(&mut self, from: Endpoint) {
        self.learned = Some(from);
        self.has_received = !self.is_working;
    }

    pub(crate) fn note_answer(&mut self, now: Instant) {
        self.is_working = true;
        self.answered_at = Some(now);
        self.waiting_since = None;
    }

    /// Records that a packet of the peer came through a relay, so the peer has given up this path.
    /// A recent answer overrules that, or late packets would make both sides switch forever.
    pub(crate) fn note_relayed(&mut self, now: Instant) {
        if self.answered_at.is_none_or(|at| now - at > ANSWER_TIMEOUT) {
            self.is_working = false;
            self.waiting_since.get_or_insert(now);
        }
    }

    /// Advances the time. Must be called several times per second.
    pub(crate) fn tick(&mut self, now: Instant) -> Due {
        self.check_gossip(now);
        let period = if self.has_traffic { BUSY_PERIOD } else { IDLE_PERIOD };
        if self.answered_at.is_none_or(|at| now - at >= period) {
            self.waiting_since.get_or_insert(now);
            self.has_traffic = false;
        }
        let Some(since) = self.waiting_since else { return Due::Nothing };
        let silence = now - since;
        if silence < ANSWER_TIMEOUT {
            return Due::Probe;
        }
        self.is_working = false;
        if std::mem::take(&mut self.has_received) {
            return Due::Probe;
        }
        let is_urgent = self.is_relay || silence < SHORT_RETRIES_END;
        let retry_period = if is_urgent { RETRY_PERIOD_SHORT } else { RETRY_PERIOD_LONG };
        if self.retried_at.is_some_and(|at| now - at < retry_period) {
            return Due::Nothing;
        }
        self.retried_at = Some(now);
        // The own address may be what is broken, for example if the machine has a new uplink.
        self.learned = self.learned().map(Endpoint::from);
        Due::HandshakeAndProbe
    }

    /// A response to gossip may be on its way during one tick. At the next, it counts as lost.
    fn check_gossip(&mut self, now: Instant) {
        if self.gossip_balance <= 0 {
            self.gossip_balance = 0;
        } else if let Some(since) = self.unbalanced_since.take() {
            self.waiting_since.get_or_insert(since);
            self.gossip_balance = 0;
        } else {
            self.unbalanced_since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(250);

    /// One letter for each tick after an answer: `p` for a probe, `H` for a handshake.
    fn schedule(mut path: Path, ticks: u32) -> String {
        let start = Instant::now();
        path.note_answer(start);
        let letter = |number| match path.tick(start + TICK * number) {
            Due::Nothing => '.',
            Due::Probe => 'p',
            Due::HandshakeAndProbe => 'H',
        };
        (1..=ticks).map(letter).collect()
    }

    #[test]
    fn silent_path_is_probed_and_then_retried() {
        let busy = |is_relay| Path { has_traffic: true, is_relay, ..Path::default() };
        assert_eq!(schedule(busy(false), 14), ".ppppH...H...H");
        assert_eq!(schedule(Path::default(), 100), format!("{}p", ".".repeat(99)));
        let handshakes_in_a_minute = |path| schedule(path, 240).matches('H').count();
        assert_eq!(handshakes_in_a_minute(busy(false)), 19);
        assert_eq!(handshakes_in_a_minute(busy(true)), 59);
    }

    #[test]
    fn unanswered_gossip_breaks_a_path_as_soon_as_a_lost_probe() {
        let after_gossip = |sent, received| {
            let mut path = Path::default();
            (0..sent).for_each(|_| path.note_sent(Traffic::Gossip));
            (0..received).for_each(|_| path.note_gossip_received());
            schedule(path, 6)
        };
        assert_eq!(after_gossip(2, 2), "......");
        assert_eq!(after_gossip(1, 0), ".pppH.");
        // Only the direction to the peer is broken: its ping arrives, and both of ours are lost.
        assert_eq!(after_gossip(2, 1), ".pppH.");
    }

    #[test]
    fn gossip_on_its_way_causes_no_probe() {
        let start = Instant::now();
        let mut path = Path::default();
        path.note_answer(start);
        for number in 1..10 {
            path.note_sent(Traffic::Gossip);
            assert_eq!(path.tick(start + TICK * number), Due::Nothing);
            path.note_gossip_received();
        }
    }

    #[test]
    fn relayed_packets_only_count_without_a_recent_answer() {
        let start = Instant::now();
        let mut path = Path::default();
        path.note_answer(start);
        path.note_relayed(start + TICK);
        assert!(path.is_working());
        path.note_relayed(start + 2 * ANSWER_TIMEOUT);
        assert!(!path.is_working());
    }

    #[test]
    fn learned_address_comes_first() {
        let [router, private, mapped]: [SocketAddr; 3] =
            ["192.0.2.1:51820", "10.0.0.1:51820", "192.0.2.1:7"].map(|text| text.parse().unwrap());
        let mut path = Path::default();
        path.configure(vec![router, private], false);
        path.note_received(private.into());
        assert!(path.endpoints().eq([private, router].map(Endpoint::from)));
        path.note_received(mapped.into());
        assert!(path.endpoints().eq([mapped, router, private].map(Endpoint::from)));
    }

    #[test]
    fn broken_path_gives_up_its_local_address() {
        let start = Instant::now();
        let remote = "192.0.2.1:7".parse().unwrap();
        let learned = Endpoint { remote, local: "10.0.0.2".parse().ok() };
        let mut path = Path::default();
        path.note_answer(start);
        path.note_received(learned);
        assert_eq!(path.tick(start + IDLE_PERIOD), Due::Probe);
        assert!(path.endpoints().eq([learned]));
        assert_eq!(path.tick(start + IDLE_PERIOD + ANSWER_TIMEOUT), Due::HandshakeAndProbe);
        assert!(path.endpoints().eq([remote.into()]));
    }
}
