//! Failure detector: decides which nodes are down, based on reports of their gossip peers.
//!
//! The detector probes each reported node by requesting an immediate heartbeat. A node counts as
//! down only if it does not respond and most of its gossip peers report it. A malicious or
//! partitioned worker therefore cannot take down a healthy node. No I/O, no clock.
//!
//! ```text
//! n2, n3 -> leader   DeadPeers: n1
//! leader -> n1       Probe
//! n1 responds        it stays ready, and is probed each second while it is reported
//! n1 is silent       after a second it is down, if most of its peers report it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

use crate::liveness::SessionKey;

/// Maximum number of peers in a report.
pub(crate) const PEERS_MAX: usize = 4096;
/// Time limit for the response to a probe.
pub(crate) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// Minimum interval between two probes of a node that is still reported.
const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// Minimum number of reports before a node without a session counts as down. It cannot respond to
/// probes, and its daemon may only be restarting, so one report is not enough.
const REPORTS_WITHOUT_SESSION_MIN: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    /// The dead peers that each node has reported, with the session of the report.
    reports: BTreeMap<NodeId, (SessionKey, BTreeSet<NodeId>)>,
    probes: BTreeMap<NodeId, Probe>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    sent_at: Instant,
    is_answered: bool,
}

impl Probe {
    fn new(sent_at: Instant) -> Self {
        Self { sent_at, is_answered: false }
    }

    /// Time of the next evaluation.
    fn due(&self) -> Instant {
        let delay = if self.is_answered { PROBE_PERIOD } else { RESPONSE_TIME_MAX };
        self.sent_at + delay
    }
}

/// Information about nodes in addition to the reports.
pub(crate) trait NodeLookup {
    /// Whether the node exists and is not down.
    fn is_in_use(&self, node: NodeId) -> bool;
    fn has_session(&self, node: NodeId) -> bool;
    /// Whether `node` is a gossip peer of `reporter`, whose report does not count otherwise.
    fn is_peer(&self, node: NodeId, reporter: NodeId) -> bool;
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Detection {
    pub(crate) to_probe: Vec<NodeId>,
    pub(crate) down: Vec<NodeId>,
    /// Time of the next evaluation.
    pub(crate) again_at: Option<Instant>,
}

impl FailureDetector {
    /// Replaces the dead peers that a node reports.
    pub(crate) fn report(&mut self, reporter: NodeId, key: SessionKey, dead: BTreeSet<NodeId>) {
        self.reports.insert(reporter, (key, dead));
    }

    /// Removes the reports of an ended session.
    pub(crate) fn forget(&mut self, reporter: NodeId, key: SessionKey) {
        if self.reports.get(&reporter).is_some_and(|(stored_key, _)| *stored_key == key) {
            self.reports.remove(&reporter);
        }
    }

    pub(crate) fn responded(&mut self, node: NodeId) {
        if let Some(probe) = self.probes.get_mut(&node) {
            probe.is_answered = true;
        }
    }

    /// Restarts the time limit of all probes, after this manager was suspended.
    pub(crate) fn postpone(&mut self, now: Instant) {
        for probe in self.probes.values_mut() {
            probe.sent_at = now;
        }
    }

    /// Decides which reported nodes must be probed now, and which are down.
    pub(crate) fn evaluate(&mut self, now: Instant, nodes: &impl NodeLookup) -> Detection {
        let mut detection = Detection::default();
        let reported = self.reports.values().flat_map(|(_, dead)| dead).copied();
        let suspects: BTreeSet<NodeId> = reported.filter(|node| nodes.is_in_use(*node)).collect();
        self.probes.retain(|node, _| suspects.contains(node));
        let mut silent = BTreeSet::new();
        for node in suspects {
            if !nodes.has_session(node) {
                silent.insert(node);
                continue;
            }
            let probe = self.probes.entry(node).or_insert_with(|| {
                detection.to_probe.push(node);
                Probe::new(now)
            });
            if probe.due() <= now {
                if !probe.is_answered {
                    silent.insert(node);
                    continue;
                }
                detection.to_probe.push(node);
                *probe = Probe::new(now);
            }
            let due = Some(probe.due());
            detection.again_at = [detection.again_at, due].into_iter().flatten().min();
        }
        let down = silent.iter().copied().filter(|node| self.is_down(*node, &silent, nodes));
        detection.down = down.collect();
        for node in &detection.down {
            self.probes.remove(node);
        }
        detection
    }

    /// Whether most gossip peers of a node report it. Peers that are `silent` themselves, because
    /// they have no session or have not answered a probe, do not count.
    fn is_down(&self, node: NodeId, silent: &BTreeSet<NodeId>, nodes: &impl NodeLookup) -> bool {
        let mut votes = 0;
        let mut peers = 0;
        for (reporter, (_, dead)) in &self.reports {
            if *reporter != node && !silent.contains(reporter) && nodes.is_peer(node, *reporter) {
                peers += 1;
                votes += usize::from(dead.contains(&node));
            }
        }
        votes * 2 > peers && (votes >= REPORTS_WITHOUT_SESSION_MIN || nodes.has_session(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes that are peers of each other, with some exceptions.
    struct Cluster {
        sessions: BTreeSet<u128>,
        down: BTreeSet<u128>,
        /// Nodes that have no peers, so that their reports do not count.
        without_peers: BTreeSet<u128>,
    }

    fn number(node: NodeId) -> u128 {
        (1..100).find(|number| NodeId::from_number(*number) == node).unwrap()
    }

    impl NodeLookup for Cluster {
        fn is_in_use(&self, node: NodeId) -> bool {
            !self.down.contains(&number(node))
        }
        fn has_session(&self, node: NodeId) -> bool {
            self.sessions.contains(&number(node))
        }
        fn is_peer(&self, node: NodeId, reporter: NodeId) -> bool {
            node != reporter && !self.without_peers.contains(&number(reporter))
        }
    }

    fn cluster(size: u128) -> Cluster {
        Cluster {
            sessions: (1..=size).collect(),
            down: BTreeSet::new(),
            without_peers: BTreeSet::new(),
        }
    }

    fn id(number: u128) -> NodeId {
        NodeId::from_number(number)
    }

    fn ids(numbers: &[u128]) -> Vec<NodeId> {
        numbers.iter().copied().map(id).collect()
    }

    const SESSION: SessionKey = 1;

    /// Each pair is a reporting node and the peers that it reports as dead.
    fn reports(detector: &mut FailureDetector, reports: &[(u128, &[u128])]) {
        for (reporter, dead) in reports {
            detector.report(id(*reporter), SESSION, ids(dead).into_iter().collect());
        }
    }

    fn later(start: Instant, millis: u64) -> Instant {
        start + Duration::from_millis(millis)
    }

    #[test]
    fn unresponsive_node_reported_by_most_peers_is_down() {
        let start = Instant::now();
        let five = cluster(5);
        for (reported, is_down) in [
            (vec![(1, &[5][..]), (2, &[5]), (3, &[5]), (4, &[])], true),
            (vec![(1, &[5]), (2, &[5]), (3, &[]), (4, &[])], false),
            (vec![(1, &[5]), (2, &[]), (3, &[]), (4, &[])], false),
            (vec![(1, &[5])], true),
        ] {
            let mut detector = FailureDetector::default();
            reports(&mut detector, &reported);
            let first = detector.evaluate(start, &five);
            assert_eq!((first.to_probe, first.down), (ids(&[5]), vec![]), "{reported:?}");
            assert_eq!(first.again_at, Some(start + RESPONSE_TIME_MAX));
            assert_eq!(detector.evaluate(later(start, 999), &five).down, []);
            let found = detector.evaluate(later(start, 1000), &five);
            assert_eq!(found.down, ids(if is_down { &[5] } else { &[] }), "{reported:?}");
            assert_eq!(found.to_probe, []);
        }
    }

    #[test]
    fn responsive_node_is_not_down_despite_reports() {
        let start = Instant::now();
        let five = cluster(5);
        let mut detector = FailureDetector::default();
        reports(&mut detector, &[(1, &[5]), (2, &[5]), (3, &[5]), (4, &[5])]);
        let mut probes = 0;
        for step in 0..200 {
            let found = detector.evaluate(later(start, step * 50), &five);
            assert_eq!(found.down, []);
            probes += found.to_probe.len();
            if !found.to_probe.is_empty() {
                detector.responded(id(5));
            }
        }
        assert_eq!(probes, 10, "probed every second, not at every evaluation");
        // After it stops responding, the next probe fails.
        let at = later(start, 10_000);
        assert_eq!(detector.evaluate(at, &five).to_probe, ids(&[5]));
        assert_eq!(detector.evaluate(at + RESPONSE_TIME_MAX, &five).down, ids(&[5]));
    }

    #[test]
    fn simultaneous_failures_are_detected() {
        let start = Instant::now();
        let five = cluster(5);
        let mut detector = FailureDetector::default();
        // Three nodes died after they had reported that all peers were alive.
        reports(&mut detector, &[(1, &[3, 4, 5]), (2, &[3, 4, 5]), (3, &[]), (4, &[]), (5, &[])]);
        assert_eq!(detector.evaluate(start, &five).to_probe, ids(&[3, 4, 5]));
        let found = detector.evaluate(start + RESPONSE_TIME_MAX, &five);
        assert_eq!(found.down, ids(&[3, 4, 5]));
    }

    #[test]
    fn only_reports_of_peers_count() {
        let start = Instant::now();
        let mut five = cluster(5);
        five.without_peers = [1, 2, 3].into();
        let mut detector = FailureDetector::default();
        reports(&mut detector, &[(1, &[5]), (2, &[5]), (3, &[5]), (4, &[]), (5, &[5])]);
        detector.evaluate(start, &five);
        assert_eq!(detector.evaluate(start + RESPONSE_TIME_MAX, &five).down, []);
    }

    #[test]
    fn node_without_session_requires_several_reports() {
        let start = Instant::now();
        let mut three = cluster(3);
        three.sessions.remove(&3);
        let mut detector = FailureDetector::default();
        reports(&mut detector, &[(1, &[3])]);
        assert_eq!(detector.evaluate(start, &three), Detection::default());
        reports(&mut detector, &[(2, &[3])]);
        assert_eq!(detector.evaluate(start, &three).down, ids(&[3]), "at once");
        // Once the store shows the node as down, it is not detected again.
        three.down.insert(3);
        assert_eq!(detector.evaluate(start, &three), Detection::default());
    }

    #[test]
    fn reports_end_with_their_session() {
        let start = Instant::now();
        let three = cluster(3);
        let mut detector = FailureDetector::default();
        reports(&mut detector, &[(1, &[3])]);
        detector.forget(id(1), SESSION + 1);
        assert_eq!(detector.evaluate(start, &three).to_probe, ids(&[3]));
        detector.forget(id(1), SESSION);
        assert_eq!(detector.evaluate(start + RESPONSE_TIME_MAX, &three), Detection::default());
    }

    #[test]
    fn suspended_manager_extends_probes() {
        let start = Instant::now();
        let three = cluster(3);
        let mut detector = FailureDetector::default();
        reports(&mut detector, &[(1, &[3]), (2, &[3])]);
        detector.evaluate(start, &three);
        let late = later(start, 5000);
        detector.postpone(late);
        assert_eq!(detector.evaluate(late, &three).down, []);
        assert_eq!(detector.evaluate(late + RESPONSE_TIME_MAX, &three).down, ids(&[3]));
    }
}
