//! Converts openraft's metrics to a [`Status`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::error::Fatal;
use openraft::metrics::RaftServerMetrics;
use tokio::time::Instant;

use super::{Core, TypeConfig};
use crate::{Member, MemberState, Status};

/// The metrics of openraft at one moment. Maps and sets contain members by their ID.
#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub(crate) member_id: u64,
    pub(crate) term: u64,
    /// Whether this member has won the last election, with or without a quorum now.
    pub(crate) leads: bool,
    pub(crate) current_leader: Option<u64>,
    /// Index of the last applied entry; zero before the first.
    pub(crate) last_applied: u64,
    /// Index of the last entry in the log; zero before the first.
    pub(crate) last_log: u64,
    pub(crate) voters: BTreeSet<u64>,
    /// Whether the group is in a joint consensus, in which old and new voters both decide.
    pub(crate) are_voters_changing: bool,
    pub(crate) addrs: BTreeMap<u64, String>,
    /// On the leader, time since the last response of a quorum.
    pub(crate) quorum_age: Option<Duration>,
    /// On the leader, time since the last response of each member.
    pub(crate) response_ages: BTreeMap<u64, Duration>,
    /// Members that do not respond to the leader, as its last heartbeat has reported.
    pub(crate) unreachable_from_leader: BTreeSet<u64>,
    /// Members that do not respond to this member. A follower only contacts others while it has no
    /// leader.
    pub(crate) unreachable_from_here: BTreeSet<u64>,
    /// On the leader, the index of the last entry that each member has stored.
    pub(crate) matched: BTreeMap<u64, u64>,
    /// Whether openraft runs, or why it has stopped. Never [`MemberState::Removed`].
    condition: MemberState,
}

impl Observation {
    pub(crate) fn is_running(&self) -> bool {
        self.condition == MemberState::Running
    }

    /// Whether this member leads and has applied its whole log.
    pub(crate) fn is_ready_leader(&self) -> bool {
        self.leads && self.last_applied >= self.last_log
    }
}

impl Core {
    pub(crate) fn observation(&self) -> Observation {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let age_of = |time| self.shared.timeouts.clock.real_time_since(time);
        Observation {
            member_id: metrics.id,
            term: metrics.current_term,
            leads: metrics.state == ServerState::Leader,
            current_leader: metrics.current_leader,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            last_log: metrics.last_log_index.unwrap_or(0),
            voters: membership.voter_ids().collect(),
            are_voters_changing: membership.get_joint_config().len() > 1,
            addrs: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
            quorum_age: metrics.last_quorum_acked.map(|acked_at| age_of(*acked_at)),
            response_ages: metrics
                .heartbeat
                .unwrap_or_default()
                .into_iter()
                .filter_map(|(id, acked_at)| acked_at.map(|time| (id, age_of(*time))))
                .collect(),
            unreachable_from_leader: self.shared.unreachable_from_leader(),
            unreachable_from_here: self.shared.outages.unreachable(Instant::now()),
            matched: metrics
                .replication
                .unwrap_or_default()
                .into_iter()
                .filter_map(|(id, last)| Some((id, last?.index)))
                .collect(),
            condition: match &metrics.running_state {
                Ok(()) => MemberState::Running,
                Err(Fatal::Stopped) => MemberState::Stopped,
                Err(fatal) => MemberState::Failed { reason: fatal.to_string() },
            },
        }
    }

    /// Like [`Observation::leads`], without copying all metrics.
    pub(crate) fn leads(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    pub(crate) fn status(&self) -> Status {
        let observed = self.observation();
        let contact_timeout = self.shared.timeouts.contact_timeout();
        let has_contact = |leader| {
            let contact_at = self.shared.last_contact_with(leader);
            contact_at.is_some_and(|time| time.elapsed() <= contact_timeout)
        };
        let mut status = derive_status(&observed, contact_timeout, has_contact);
        status.timeout_factor = self.shared.timeouts.factor();
        // The metrics can lag behind the state machine.
        status.last_applied = status.last_applied.max(*self.shared.applied().borrow());
        if self.shared.has_ended() && status.condition == MemberState::Running {
            status.condition =
                MemberState::Failed { reason: "consensus has ended unexpectedly".to_owned() };
            status.is_leader = false;
        }
        if *self.shared.own_removal().borrow() && status.condition == MemberState::Running {
            status.condition = MemberState::Removed;
        }
        status
    }

    /// Waits until leadership, membership or health may have changed.
    pub(crate) async fn wait_for_change(&self, watch: &mut MetricsWatch) {
        while watch.receiver.changed().await.is_ok() {
            let mut latest = watch.receiver.borrow_watched().clone();
            // On a follower, this time changes with every message of the leader.
            latest.last_leader_contact = None;
            if watch.reported.as_ref() != Some(&latest) {
                watch.reported = Some(latest);
                return;
            }
        }
        // Consensus has ended, possibly by a panic, which the metrics do not show. Returning
        // would make the caller spin. Its timer still wakes it to publish the failure.
        self.shared.set_ended();
        std::future::pending::<()>().await;
    }

    pub(crate) fn watch_metrics(&self) -> MetricsWatch {
        MetricsWatch { receiver: self.raft.server_metrics(), reported: None }
    }

    /// Waits until the metrics satisfy `condition`. Returns whether they did within `timeout`.
    pub(crate) async fn wait_for(
        &self,
        timeout: Duration,
        condition: impl Fn(&Observation) -> bool,
    ) -> bool {
        let mut metrics = self.raft.metrics();
        let wait = async {
            while !condition(&self.observation()) {
                if metrics.changed().await.is_err() {
                    return condition(&self.observation());
                }
            }
            true
        };
        tokio::time::timeout(timeout, wait).await.unwrap_or(false)
    }
}

/// Notified of changes in leadership, membership and health.
pub(crate) struct MetricsWatch {
    receiver: openraft::alias::WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    /// The metrics at the last change that [`Core::wait_for_change`] has reported.
    reported: Option<RaftServerMetrics<TypeConfig>>,
}

/// Derives the status, without the timeout factor. A leader only counts as such while a quorum has
/// responded in time. A follower only names a leader whose heartbeats arrive (`has_contact`).
fn derive_status(
    observed: &Observation,
    contact_timeout: Duration,
    has_contact: impl Fn(u64) -> bool,
) -> Status {
    let own_id = observed.member_id;
    let is_recent = |age: Duration| age <= contact_timeout;
    let is_only_voter = observed.voters.len() == 1 && observed.voters.contains(&own_id);
    let is_leader = observed.leads
        && observed.is_running()
        && (is_only_voter || observed.quorum_age.is_some_and(is_recent));
    let leader = if observed.leads {
        is_leader.then_some(own_id)
    } else {
        observed.current_leader.filter(|leader| *leader != own_id && has_contact(*leader))
    };
    // The leader measures this itself, and followers rely on its reports while they have one.
    let reachable = |id: u64| match leader {
        _ if id == own_id => true,
        _ if observed.leads => observed.response_ages.get(&id).is_some_and(|age| is_recent(*age)),
        Some(leader) => leader == id || !observed.unreachable_from_leader.contains(&id),
        None => !observed.unreachable_from_here.contains(&id),
    };
    let member = |(id, addr): (&u64, &String)| Member {
        id: *id,
        addr: addr.clone(),
        voter: observed.voters.contains(id),
        reachable: reachable(*id),
    };
    Status {
        member_id: own_id,
        leader,
        is_leader,
        term: observed.term,
        last_applied: observed.last_applied,
        members: observed.addrs.iter().map(member).collect(),
        is_changing: observed.are_voters_changing,
        condition: observed.condition.clone(),
        ..Status::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTACT_TIMEOUT: Duration = Duration::from_millis(800);
    /// No heartbeats arrive, from any leader.
    const NO_CONTACT: fn(u64) -> bool = |_| false;
    const IN_CONTACT: fn(u64) -> bool = |_| true;

    /// The observation of member 1. Members 1 and 2 are voters, and member 3 is a learner. The last
    /// response of member 2 is exactly at the limit, and that of member 3 is too old.
    fn observed_with_leader(leader: u64) -> Observation {
        let leads = leader == 1;
        Observation {
            member_id: 1,
            term: 4,
            leads,
            current_leader: Some(leader),
            last_applied: 9,
            last_log: 9,
            voters: BTreeSet::from([1, 2]),
            are_voters_changing: false,
            addrs: [1, 2, 3].map(|id| (id, format!("m{id}"))).into(),
            quorum_age: leads.then_some(Duration::ZERO),
            response_ages: BTreeMap::from([(2, CONTACT_TIMEOUT), (3, CONTACT_TIMEOUT * 2)]),
            unreachable_from_leader: BTreeSet::new(),
            unreachable_from_here: BTreeSet::new(),
            matched: BTreeMap::new(),
            condition: MemberState::Running,
        }
    }

    #[test]
    fn leader_without_quorum_is_not_reported() {
        let mut observed = observed_with_leader(1);
        let fresh = derive_status(&observed, CONTACT_TIMEOUT, NO_CONTACT);
        assert!(fresh.is_leader);
        assert_eq!(fresh.leader, Some(1));
        assert_eq!(fresh.leader_addr(), Some("m1"));

        for age in [None, Some(CONTACT_TIMEOUT * 2)] {
            observed.quorum_age = age;
            let later = derive_status(&observed, CONTACT_TIMEOUT, NO_CONTACT);
            assert!(!later.is_leader);
            assert_eq!(later.leader, None);
        }
    }

    #[test]
    fn single_voter_has_quorum() {
        let mut observed = observed_with_leader(1);
        observed.voters = BTreeSet::from([1]);
        observed.quorum_age = None;
        assert!(derive_status(&observed, CONTACT_TIMEOUT, NO_CONTACT).is_leader);
    }

    #[test]
    fn unreachable_leader_is_not_reported() {
        let observed = observed_with_leader(2);
        assert_eq!(derive_status(&observed, CONTACT_TIMEOUT, |id| id == 2).leader, Some(2));
        assert_eq!(derive_status(&observed, CONTACT_TIMEOUT, NO_CONTACT).leader, None);
    }

    #[test]
    fn reachability_is_reported_by_leader_and_followers() {
        let reachable_ids = |status: Status| -> Vec<u64> {
            let voters: Vec<_> = status.members.iter().map(|member| member.voter).collect();
            assert_eq!(voters, [true, true, false], "member 3 is a learner");
            let reachable = status.members.iter().filter(|member| member.reachable);
            reachable.map(|member| member.id).collect()
        };
        let leader = derive_status(&observed_with_leader(1), CONTACT_TIMEOUT, NO_CONTACT);
        assert_eq!(reachable_ids(leader), [1, 2]);
        let mut follower = observed_with_leader(2);
        follower.unreachable_from_leader = BTreeSet::from([3]);
        follower.unreachable_from_here = BTreeSet::from([2]);
        let with_leader = derive_status(&follower, CONTACT_TIMEOUT, IN_CONTACT);
        assert_eq!(reachable_ids(with_leader), [1, 2], "according to the leader");
        let without_leader = derive_status(&follower, CONTACT_TIMEOUT, NO_CONTACT);
        assert_eq!(reachable_ids(without_leader), [1, 3], "according to this member");
    }

    #[test]
    fn failure_is_reported() {
        let mut observed = observed_with_leader(1);
        observed.condition = MemberState::Failed { reason: "disk full".to_owned() };
        let status = derive_status(&observed, CONTACT_TIMEOUT, NO_CONTACT);
        assert!(!status.is_leader);
        assert_eq!(status.condition, MemberState::Failed { reason: "disk full".to_owned() });
    }
}
