//! Situations in which silence says little about a node, so that its grace period is extended once.
//!
//! ```text
//!  0 s   the only manager loses its link
//!  2 s   both workers: Loss::Contact
//! 10 s   two of three nodes are silent. Both: Loss::Doubted, instead of Loss::Machine
//! 15 s   the link returns, and n2 registers. n3 keeps its extension, although it is now alone
//! 60 s   n3 is down, unless it has registered
//! ```

use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

use super::{Limits, Liveness, Loss, NodeEntry, Reason};

/// Length of an extension, in grace periods.
const EXTENSION_PERIODS: u32 = 5;
/// A long grace period already covers the start of a router or a machine.
const EXTENSION_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Most nodes are silent, so the leader itself may be cut off.
    OwnLink,
    /// The leader's machine has not heard of the node since it started. After a power failure, the
    /// node may just need longer to boot.
    ColdStart,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Extension {
    pub(super) doubt: Doubt,
    pub(super) until: Instant,
}

impl<S> NodeEntry<S> {
    /// Whether this leader has had a session with the node, which fell silent without a notice.
    fn has_vanished(&self, now: Instant, limits: Limits) -> bool {
        let is_announced = |reason| matches!(reason, Reason::Left | Reason::DaemonStopped);
        !self.registrations.is_empty()
            && self.expiry.is_some_and(|(_, reason)| !is_announced(reason))
            && now.duration_since(self.last_heartbeat_at) > limits.heartbeat_period
    }

    fn is_down(&self) -> bool {
        self.reported == Some(Loss::Machine)
    }
}

impl<S> Liveness<S> {
    /// Extends grace periods where there is doubt. Must precede [`Self::expire`]. `may_be_booting`
    /// says whether gossip would have reached a node if its machine were on.
    pub(crate) fn extend_in_doubt(
        &mut self,
        now: Instant,
        limits: Limits,
        answers: impl Fn(NodeId) -> Option<bool>,
        may_be_booting: impl Fn(NodeId) -> bool,
    ) {
        let until = now + (limits.disconnect_grace * EXTENSION_PERIODS).min(EXTENSION_MAX);
        let mut is_any_expiring = false;
        for (_, node) in self.checks.iter().take_while(|(at, _)| *at <= now) {
            let Some(entry) = self.nodes.get_mut(node) else { continue };
            let has_expired = entry.expiry.is_some_and(|(at, _)| at <= now);
            if !has_expired || entry.extension.is_some() || entry.is_down() {
                continue;
            }
            match answers(*node) {
                Some(false) => is_any_expiring = true,
                None if entry.registrations.is_empty() && may_be_booting(*node) => {
                    entry.extension = Some(Extension { doubt: Doubt::ColdStart, until });
                }
                Some(true) | None => {}
            }
        }
        if !is_any_expiring {
            return;
        }
        let (silent, others): (Vec<_>, Vec<_>) =
            self.nodes.iter_mut().filter(|(_, entry)| !entry.is_down()).partition(
                |(node, entry)| entry.has_vanished(now, limits) && answers(**node) == Some(false),
            );
        if silent.len() > others.len().max(1) {
            for (_, entry) in silent {
                entry.extension.get_or_insert(Extension { doubt: Doubt::OwnLink, until });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        heartbeat_period: Duration::from_secs(1),
        disconnect_grace: Duration::from_secs(10),
        replace_after: Some(Duration::from_secs(2)),
    };

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Machine {
        Healthy,
        /// It is silent after its registration, until this second.
        SilentUntil(u64),
        NeverHeard,
        /// Gossip has seen it fail before this leader was elected.
        FormerLeader,
    }

    use Machine::{FormerLeader, Healthy, NeverHeard, SilentUntil};
    const LOST: Machine = SilentUntil(u64::MAX);

    /// The losses of the first machine, each with its second.
    fn losses(machines: &[Machine]) -> Vec<(u64, Loss)> {
        let start = Instant::now();
        let nodes = || (1..).map(NodeId::from_number).zip(machines.iter().copied());
        let mut liveness = Liveness::new();
        let mut found = vec![];
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            let answers = |id| match nodes().find(|(node, _)| *node == id).unwrap().1 {
                Healthy => Some(true),
                SilentUntil(end) => Some(second == 0 || second >= end),
                NeverHeard => None,
                FormerLeader => Some(false),
            };
            for (node, _) in nodes() {
                liveness.await_registration(node, now, LIMITS);
                if answers(node) != Some(true) {
                    continue;
                }
                if let Some((number, ())) = liveness.nodes[&node].session {
                    assert!(liveness.heartbeat(node, number, now, LIMITS));
                } else {
                    liveness.register(node, (), now, LIMITS).unwrap();
                }
            }
            liveness.extend_in_doubt(now, LIMITS, answers, |_| true);
            for expired in liveness.expire(now, LIMITS, answers) {
                if expired.node == NodeId::from_number(1) && !expired.is_repeated {
                    found.push((second, expired.loss));
                }
            }
        }
        found
    }

    #[test]
    fn leader_that_loses_most_nodes_suspects_itself_for_a_minute() {
        let usual = [(2, Loss::Contact), (10, Loss::Machine)];
        let late = [(2, Loss::Contact), (10, Loss::Doubted(Doubt::OwnLink)), (60, Loss::Machine)];
        assert_eq!(losses(&[LOST, Healthy]), usual);
        assert_eq!(losses(&[LOST, LOST, Healthy, Healthy]), usual);
        assert_eq!(losses(&[LOST, LOST, Healthy]), late);
        assert_eq!(losses(&[LOST, SilentUntil(15), Healthy]), late);
        assert_eq!(losses(&[SilentUntil(20), SilentUntil(15), Healthy]), late[..2]);
    }

    #[test]
    fn nodes_have_a_minute_to_boot_after_a_cold_start() {
        let late = [(10, Loss::Doubted(Doubt::ColdStart)), (60, Loss::Machine)];
        assert_eq!(losses(&[NeverHeard, Healthy, Healthy]), late);
        let usual = [(2, Loss::Contact), (10, Loss::Machine)];
        assert_eq!(losses(&[FormerLeader, Healthy, Healthy]), usual);
    }
}
