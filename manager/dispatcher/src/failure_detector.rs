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

use crate::liveness::SessionNumber;

/// Maximum number of peers in a report. A session that receives more ends with an error.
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
    reports: BTreeMap<NodeId, (SessionNumber, BTreeSet<NodeId>)>,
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

    /// When the probe has failed or, if it was answered, when the next one is due.
    fn due(&self) -> Instant {
        let delay = if self.is_answered { PROBE_PERIOD } else { RESPONSE_TIME_MAX };
        self.sent_at + delay
    }
}

/// Information about nodes in addition to the reports.
pub(crate) trait NodeLookup {
    /// Whether the node exists and is not down.
    fn is_up(&self, node: NodeId) -> bool;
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
    pub(crate) fn report(&mut self, node: NodeId, session: SessionNumber, dead: BTreeSet<NodeId>) {
        self.reports.insert(node, (session, dead));
    }

    /// Removes the reports of an ended session.
    pub(crate) fn forget(&mut self, reporter: NodeId, session: SessionNumber) {
        if self.reports.get(&reporter).is_some_and(|(stored, _)| *stored == session) {
            self.reports.remove(&reporter);
        }
    }

    pub(crate) fn responded(&mut self, node: NodeId) {
        if let Some(probe) = self.probes.get_mut(&node) {
            probe.is_answered = true;
        }
    }

    /// Restarts the time limit of all probes, because a suspended manager has read no responses.
    pub(crate) fn postpone(&mut self, now: Instant) {
        for probe in self.probes.values_mut() {
            probe.sent_at = now;
        }
    }

    /// Decides which reported nodes must be probed now, and which are down.
    pub(crate) fn evaluate(&mut self, now: Instant, nodes: &impl NodeLookup) -> Detection {
        let mut detection = Detection::default();
        let reported = self.reports.values().flat_map(|(_, dead)| dead).copied();
        let suspects: BTreeSet<NodeId> = reported.filter(|node| nodes.is_up(*node)).collect();
        self.probes.retain(|node, _| suspects.contains(node));
        let mut silent = BTreeSet::new();
        for node in suspects {
            // A node without a session cannot be probed.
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
            let due = probe.due();
            detection.again_at = Some(detection.again_at.map_or(due, |other| other.min(due)));
        }
        let is_down = |node: &NodeId| self.is_down(*node, &silent, nodes);
        detection.down = silent.iter().copied().filter(is_down).collect();
        for node in &detection.down {
            self.probes.remove(node);
        }
        detection
    }

    /// Whether most gossip peers of a node report it. Only peers that have sent any report count,
    /// and not those that are `silent`, because they have no session or have not answered a probe.
    fn is_down(&self, node: NodeId, silent: &BTreeSet<NodeId>, nodes: &impl NodeLookup) -> bool {
        let mut votes = 0;
        let mut peers = 0;
        for (reporter, (_, dead)) in &self.reports {
            if *reporter != node && !silent.contains(reporter) && nodes.is_peer(node, *reporter) {
                peers += 1;
                votes += usize::from(dead.contains(&node));
            }
        }
        let is_majority = votes * 2 > peers;
        is_majority && (nodes.has_session(node) || votes >= REPORTS_WITHOUT_SESSION_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes that are peers of each other, with some exceptions.
    struct Cluster {
        sessions: BTreeSet<NodeId>,
        down: BTreeSet<NodeId>,
        /// Nodes that have no peers, so that their reports do not count.
        without_peers: BTreeSet<NodeId>,
    }

    impl NodeLookup for Cluster {
        fn is_up(&self, node: NodeId) -> bool {
            !self.down.contains(&node)
        }
        fn has_session(&self, node: NodeId) -> bool {
            self.sessions.contains(&node)
        }
        fn is_peer(&self, node: NodeId, reporter: NodeId) -> bool {
            node != reporter && !self.without_peers.contains(&reporter)
        }
    }

    fn cluster(size: u128) -> Cluster {
        Cluster {
            sessions: (1..=size).map(id).collect(),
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

    const SESSION: SessionNumber = 1;

    /// Each pair is a reporting node and the peers that it reports as dead.
    fn report(detector: &mut FailureDetector, reports: &[(u128, &[u128])]) {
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
            // Nodes that have never reported are not counted, so one report is a majority.
            (vec![(1, &[5])], true),
        ] {
            let mut detector = FailureDetector::default();
            report(&mut detector, &reported);
            let first = detector.evaluate(start, &five);
            assert_eq!((first.to_probe, first.down), (ids(&[5]), vec![]), "{reported:?}");
            assert_eq!(first.again_at, Some(start + RESPONSE_TIME_MAX));
            let deadline = start + RESPONSE_TIME_MAX;
            assert_eq!(detector.evaluate(deadline - Duration::from_millis(1), &five).down, []);
            let detection = detector.evaluate(deadline, &five);
            assert_eq!(detection.down, ids(if is_down { &[5] } else { &[] }), "{reported:?}");
            assert_eq!(detection.to_probe, []);
        }
    }

    #[test]
    fn responsive_node_is_not_down_despite_reports() {
        let start = Instant::now();
        let five = cluster(5);
        let mut detector = FailureDetector::default();
        report(&mut detector, &[(1, &[5]), (2, &[5]), (3, &[5]), (4, &[5])]);
        let mut probes = 0;
        // Evaluates every 50 ms for 10 s.
        for step in 0..200 {
            let detection = detector.evaluate(later(start, step * 50), &five);
            assert_eq!(detection.down, []);
            probes += detection.to_probe.len();
            if !detection.to_probe.is_empty() {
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
        report(&mut detector, &[(1, &[3, 4, 5]), (2, &[3, 4, 5]), (3, &[]), (4, &[]), (5, &[])]);
        assert_eq!(detector.evaluate(start, &five).to_probe, ids(&[3, 4, 5]));
        let detection = detector.evaluate(start + RESPONSE_TIME_MAX, &five);
        assert_eq!(detection.down, ids(&[3, 4, 5]));
    }

    #[test]
    fn only_reports_of_peers_count() {
        let start = Instant::now();
        let mut five = cluster(5);
        five.without_peers = [1, 2, 3].map(id).into();
        let mut detector = FailureDetector::default();
        report(&mut detector, &[(1, &[5]), (2, &[5]), (3, &[5]), (4, &[]), (5, &[5])]);
        detector.evaluate(start, &five);
        assert_eq!(detector.evaluate(start + RESPONSE_TIME_MAX, &five).down, []);
    }

    #[test]
    fn node_without_session_requires_several_reports() {
        let start = Instant::now();
        let mut three = cluster(3);
        three.sessions.remove(&id(3));
        let mut detector = FailureDetector::default();
        report(&mut detector, &[(1, &[3])]);
        assert_eq!(detector.evaluate(start, &three), Detection::default());
        report(&mut detector, &[(2, &[3])]);
        assert_eq!(detector.evaluate(start, &three).down, ids(&[3]), "at once");
        // Once the store shows the node as down, it is not detected again.
        three.down.insert(id(3));
        assert_eq!(detector.evaluate(start, &three), Detection::default());
    }

    #[test]
    fn reports_end_with_their_session() {
        let start = Instant::now();
        let three = cluster(3);
        let mut detector = FailureDetector::default();
        report(&mut detector, &[(1, &[3])]);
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
        report(&mut detector, &[(1, &[3]), (2, &[3])]);
        detector.evaluate(start, &three);
        let late = later(start, 5000);
        detector.postpone(late);
        assert_eq!(detector.evaluate(late, &three).down, []);
        assert_eq!(detector.evaluate(late + RESPONSE_TIME_MAX, &three).down, ids(&[3]));
    }
}
