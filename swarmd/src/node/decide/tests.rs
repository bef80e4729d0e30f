//! The actions and the status in each transition of a node's lifecycle, and limits for repeats.

use super::super::facts::{Certificate, PAUSE_MIN, RenewalError};
use super::*;
use Action::*;
use LocalNodeState::{Active, Error, Locked, Pending};

const NOW: Timestamp = Timestamp(1_000_000_000_000_000_000);
/// One second after [`NOW`], when the first pause after an attempt at [`NOW`] has passed.
const CHECK_TIME: Timestamp = Timestamp(NOW.0 + 1_000_000_000);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn certificate(role: NodeRole) -> Certificate {
    let renew_at = NOW.plus(DAY * 50);
    Certificate { role, not_before: NOW, not_after: NOW.plus(DAY * 90), renew_at }
}

/// A node that has run for some time.
fn worker() -> Facts {
    Facts {
        certificate: Some(certificate(NodeRole::Worker)),
        has_agent: true,
        is_registered: true,
        ..Facts::default()
    }
}

const FOLLOWER: ManagerState =
    ManagerState::Running { is_api_open: true, is_follower: true, has_peers: true };
const LEADERLESS: ManagerState =
    ManagerState::Running { is_api_open: true, is_follower: false, has_peers: true };

fn manager() -> Facts {
    Facts {
        certificate: Some(certificate(NodeRole::Manager)),
        manager: FOLLOWER,
        membership: Membership::Member,
        has_raft_log: true,
        ..worker()
    }
}

fn changed(mut facts: Facts, change: impl FnOnce(&mut Facts)) -> Facts {
    change(&mut facts);
    facts
}

/// Lets the certificate expire at [`NOW`].
fn expire(facts: &mut Facts) {
    if let Some(certificate) = &mut facts.certificate {
        certificate.renew_at = NOW;
        certificate.not_after = NOW;
    }
}

fn failed_renewal(cause: RenewalCause) -> RenewalError {
    RenewalError { reason: "no manager answers".to_owned(), cause }
}

/// Asserts the actions, other than waiting, and the status at [`CHECK_TIME`].
#[track_caller]
fn check(facts: Facts, actions: &[Action], state: LocalNodeState) {
    let mut decided = decide(&facts, CHECK_TIME);
    decided.retain(|action| !matches!(action, Action::Wait(_)));
    assert_eq!(decided, actions, "{facts:#?}");
    assert_eq!(status(&facts, CHECK_TIME).0, state, "{facts:#?}");
}

#[test]
fn new_address_is_used_before_anything_else() {
    for node in [worker(), manager(), changed(manager(), expire)] {
        let moved = changed(node, |facts| facts.has_new_address = true);
        let state = status(&moved, NOW).0;
        check(moved, &[ChangeAddress], state);
    }
    let removed = changed(worker(), |facts| {
        facts.has_new_address = true;
        facts.is_removed = true;
    });
    check(removed, &[ArchiveState], Active);
}

#[test]
fn unchanged_node_waits_for_its_renewal() {
    for facts in [worker(), manager()] {
        let wake_at = NOW.plus(WAIT_MAX);
        assert_eq!(decide(&facts, NOW), [Wait(wake_at)]);
        let due = facts.certificate.unwrap().renew_at;
        let shortly_before = Timestamp(due.0 - 5);
        assert_eq!(decide(&facts, shortly_before), [Wait(due)]);
        assert_eq!(decide(&facts, due), [RenewCertificate]);
    }
}

#[test]
fn join() {
    let new = Facts { has_agent: false, is_registered: false, ..worker() };
    check(new.clone(), &[StartAgent], Pending);
    check(changed(new, |facts| facts.has_agent = true), &[], Pending);
    check(worker(), &[], Active);
    // A manager is started with the join, and opened when it has received the state.
    let joining = changed(manager(), |facts| {
        facts.membership = Membership::Unknown;
        facts.manager =
            ManagerState::Running { is_api_open: false, is_follower: false, has_peers: false };
    });
    check(joining.clone(), &[], Pending);
    let joined = changed(joining, |facts| facts.membership = Membership::Member);
    check(joined, &[OpenControlApi], Pending);
}

#[test]
fn restart() {
    let worker = changed(worker(), |facts| facts.has_agent = false);
    check(worker, &[StartAgent], Active);
    let manager = changed(manager(), |facts| {
        facts.has_agent = false;
        facts.manager = ManagerState::Stopped;
        facts.membership = Membership::Unknown;
    });
    check(manager.clone(), &[StartManager, StartAgent], Pending);
    // Other managers reject an expired certificate, so it is renewed before anything starts.
    let expired = changed(manager, expire);
    check(expired.clone(), &[RenewCertificate], Pending);
    let failed = changed(expired, |facts| {
        // The renewal fails at the time of the check, so its pause has not passed yet.
        facts.renewal_failed(failed_renewal(RenewalCause::Managers), CHECK_TIME);
    });
    check(failed, &[StartManager, StartAgent], Error);
}

#[test]
fn failed_agent_is_started_again() {
    let failed = changed(worker(), |facts| facts.agent_failed(NOW));
    assert_eq!(decide(&failed, NOW), [Wait(NOW.plus(PAUSE_MIN))]);
    check(failed, &[StartAgent], Active);
}

#[test]
fn promote() {
    let renew_now = false;
    let promoted = changed(worker(), |facts| facts.notice_received(NodeRole::Manager, renew_now));
    check(promoted.clone(), &[RenewCertificate], Active);
    let renewed = changed(promoted, |facts| {
        facts.renewed(certificate(NodeRole::Manager), NOW);
    });
    check(renewed.clone(), &[StartManager], Pending);
    let failed = changed(renewed, |facts| {
        facts.manager_started(Err("port in use".to_owned()), NOW);
    });
    check(failed, &[StartManager], Error);
}

#[test]
fn demote() {
    let renew_now = false;
    let demoted = changed(manager(), |facts| facts.notice_received(NodeRole::Worker, renew_now));
    check(demoted.clone(), &[RenewCertificate], Active);
    let renewed = changed(demoted, |facts| {
        facts.renewed(certificate(NodeRole::Worker), NOW);
    });
    check(renewed.clone(), &[StopManager], Pending);
    let stopped = changed(renewed, |facts| facts.manager = ManagerState::Stopped);
    check(stopped.clone(), &[DeleteRaftLog], Active);
    let deleted = changed(stopped, |facts| facts.raft_log_deleted(Ok(()), NOW));
    check(deleted, &[], Active);
}

#[test]
fn evicted_from_the_raft_group() {
    let evicted = changed(manager(), |facts| {
        facts.manager = ManagerState::Ended;
        facts.membership = Membership::Removed;
    });
    check(evicted.clone(), &[StopManager], Pending);
    let stopped = changed(evicted, |facts| facts.manager = ManagerState::Stopped);
    check(stopped.clone(), &[DeleteRaftLog], Pending);
    let deleted = changed(stopped, |facts| facts.raft_log_deleted(Ok(()), NOW));
    check(deleted.clone(), &[RenewCertificate], Pending);
    // Only a new certificate starts another manager.
    for (role, next) in [(NodeRole::Worker, vec![]), (NodeRole::Manager, vec![StartManager])] {
        let renewed = changed(deleted.clone(), |facts| facts.renewed(certificate(role), NOW));
        let mut decided = decide(&renewed, CHECK_TIME);
        decided.retain(|action| !matches!(action, Wait(_)));
        assert_eq!(decided, next, "{role}");
    }
}

#[test]
fn removed_from_the_cluster() {
    // A rejection by one manager only causes a renewal, in which a quorum confirms the removal.
    let rejected = changed(worker(), |facts| facts.rejection = Some(Rejection::Node));
    check(rejected.clone(), &[RenewCertificate], Active);
    let unconfirmed = changed(rejected, |facts| {
        facts.renewal_failed(failed_renewal(RenewalCause::Managers), NOW);
    });
    check(unconfirmed.clone(), &[RenewCertificate], Error);
    let removed = changed(unconfirmed, |facts| facts.is_removed = true);
    check(removed, &[ArchiveState], Error);
    let unknown = changed(worker(), |facts| {
        let error = failed_renewal(RenewalCause::NodeUnknown);
        facts.renewal_failed(error, NOW);
    });
    check(unknown, &[], Error);
}

#[test]
fn certificate_due_or_expired() {
    let due = changed(worker(), |facts| facts.certificate.as_mut().unwrap().renew_at = NOW);
    check(due.clone(), &[RenewCertificate], Active);
    // A failed renewal is no error for users until the certificate expires.
    let failed =
        changed(due, |facts| facts.renewal_failed(failed_renewal(RenewalCause::Managers), NOW));
    check(failed.clone(), &[RenewCertificate], Active);
    check(changed(failed, expire), &[RenewCertificate], Error);
}

#[test]
fn certificate_refused_by_the_managers() {
    let refused = changed(worker(), |facts| facts.rejection = Some(Rejection::Certificate));
    check(refused.clone(), &[RenewCertificate], Active);
    let failed =
        changed(refused, |facts| facts.renewal_failed(failed_renewal(RenewalCause::Managers), NOW));
    let (_, text) = status(&failed, NOW);
    assert!(text.starts_with("mutual TLS"), "{text}");
    let renewed = changed(failed, |facts| facts.renewed(certificate(NodeRole::Worker), NOW));
    check(renewed, &[], Active);
}

#[test]
fn exposed_key() {
    for facts in [worker(), manager()] {
        let exposed = changed(facts, |facts| facts.is_key_exposed = true);
        check(exposed, &[RenewCertificate], Active);
    }
}

#[test]
fn locked() {
    let locked = Facts { is_registered: true, has_raft_log: true, ..Facts::default() };
    check(locked.clone(), &[], Locked);
    let unlocked = changed(locked.clone(), |facts| {
        facts.certificate = Some(certificate(NodeRole::Manager));
    });
    check(unlocked, &[StartManager, StartAgent], Pending);
    let left = changed(locked, |facts| facts.request = Some(Request::Leave));
    check(left, &[DeleteState], Locked);
}

#[test]
fn leader_lost() {
    let leaderless = changed(manager(), |facts| facts.manager = LEADERLESS);
    check(leaderless.clone(), &[], Active);
    // Without a leader no other manager can renew the certificate.
    let expired = changed(leaderless, expire);
    check(expired.clone(), &[RenewCertificate], Active);
    let failed =
        changed(expired, |facts| facts.renewal_failed(failed_renewal(RenewalCause::Managers), NOW));
    check(failed.clone(), &[IssueOwnCertificate], Error);
    let with_leader = changed(failed.clone(), |facts| facts.manager = FOLLOWER);
    check(with_leader, &[RenewCertificate], Error);
    let failed_again =
        changed(failed, |facts| facts.renewal_failed(failed_renewal(RenewalCause::ThisNode), NOW));
    check(failed_again, &[RenewCertificate], Error);
}

#[test]
fn storage_failed() {
    let failed = changed(manager(), |facts| {
        facts.manager = ManagerState::Ended;
        facts.manager_error = Some("the disk is full".to_owned());
    });
    check(failed.clone(), &[StopManager], Error);
    // The manager starts again with its Raft log, which is not deleted.
    let stopped = changed(failed, |facts| facts.manager = ManagerState::Stopped);
    check(stopped, &[StartManager], Error);
}

#[test]
fn leave_and_stop() {
    let table = [
        (worker(), vec![DeleteState]),
        (manager(), vec![LeaveRaftGroup, DeleteState]),
        (changed(manager(), |facts| facts.manager = ManagerState::Stopped), vec![DeleteState]),
    ];
    for (facts, actions) in table {
        // The request wins over other actions that are due, such as this renewal.
        let facts = changed(facts, expire);
        let leaving = changed(facts.clone(), |facts| facts.request = Some(Request::Leave));
        assert_eq!(decide(&leaving, NOW), actions);
        let stopping = changed(facts, |facts| facts.request = Some(Request::Stop));
        assert_eq!(decide(&stopping, NOW), [Stop]);
    }
}

/// Simulates a day, and returns the number of actions. `apply` records the outcome of each one.
fn count_actions(mut facts: Facts, apply: impl Fn(&mut Facts, Action, Timestamp)) -> usize {
    let mut now = NOW;
    let mut actions = 0;
    while now < NOW.plus(DAY) {
        for action in decide(&facts, now) {
            match action {
                Wait(until) => {
                    assert!(until > now, "waits for the past: {facts:#?}");
                    now = until;
                }
                action => {
                    actions += 1;
                    assert!(actions < 20_000, "{action:?} repeats: {facts:#?}");
                    apply(&mut facts, action, now);
                }
            }
        }
    }
    actions
}

#[test]
fn no_action_repeats_without_pause() {
    // At most two actions per longest pause of 30 s, and 50 more while the pauses are shorter.
    // The lower bound of 100 shows that the node keeps trying.
    let max = 2 * usize::try_from(DAY.as_secs() / 30).unwrap() + 50;
    let expiring = |role| Certificate { renew_at: NOW, not_after: NOW, ..certificate(role) };
    let reject = |facts: &mut Facts| facts.rejection = Some(Rejection::Certificate);
    for role in [NodeRole::Worker, NodeRole::Manager] {
        let start = match role {
            NodeRole::Worker => worker(),
            NodeRole::Manager => manager(),
        };
        // Renewals fail.
        let count = count_actions(changed(start.clone(), expire), |facts, action, now| {
            let is_renewal = matches!(action, RenewCertificate);
            let cause = if is_renewal { RenewalCause::Managers } else { RenewalCause::ThisNode };
            facts.renewal_failed(failed_renewal(cause), now);
        });
        assert!((100..max).contains(&count), "{role}: {count}");
        // Renewals succeed, but the managers reject the new certificate too.
        let count = count_actions(changed(start.clone(), reject), |facts, _, now| {
            facts.renewed(certificate(role), now);
            reject(facts);
        });
        assert!((100..max).contains(&count), "{role}: {count}");
        // Clocks differ by more than the lifetime of a certificate.
        let count = count_actions(changed(start, expire), |facts, _, now| {
            facts.renewed(expiring(role), now);
        });
        assert!((100..max).contains(&count), "{role}: {count}");
    }
    // A manager fails right after each start, cannot start, or is removed from each group.
    let stopped = changed(manager(), |facts| facts.manager = ManagerState::Stopped);
    for error in [None, Some("no permission".to_owned())] {
        let count = count_actions(stopped.clone(), |facts, action, now| match action {
            StartManager => {
                let result = error.clone().map_or(Ok(()), Err);
                facts.manager_started(result, now);
                if error.is_none() {
                    facts.manager = ManagerState::Ended;
                }
            }
            _ => facts.manager = ManagerState::Stopped,
        });
        assert!((100..max).contains(&count), "{error:?}: {count}");
    }
    let count = count_actions(stopped, |facts, action, now| match action {
        StartManager => {
            facts.manager_started(Ok(()), now);
            facts.manager = ManagerState::Ended;
            facts.membership = Membership::Removed;
        }
        StopManager => facts.manager = ManagerState::Stopped,
        DeleteRaftLog => facts.raft_log_deleted(Ok(()), now),
        _ => facts.renewed(certificate(NodeRole::Manager), now),
    });
    // Each round has four actions instead of two.
    assert!((100..2 * max).contains(&count), "{count}");
}

#[test]
fn pauses_survive_a_clock_that_is_set_back() {
    let mut attempts = Attempts::default();
    attempts.record(NOW);
    assert!(!attempts.is_due(NOW));
    assert!(attempts.is_due(NOW.plus(PAUSE_MIN)));
    assert!(attempts.is_due(Timestamp(NOW.0 / 2)));
}

#[test]
fn only_promotion_and_demotion_change_the_role() {
    let renewed = |facts, role| changed(facts, |facts| facts.renewed(certificate(role), NOW));
    let removed = changed(manager(), |facts| facts.membership = Membership::Removed);
    let failed = changed(manager(), |facts| facts.manager = ManagerState::Ended);
    for (facts, expected) in [
        (renewed(worker(), NodeRole::Manager), true),
        (renewed(manager(), NodeRole::Worker), true),
        (removed, true),
        (renewed(worker(), NodeRole::Worker), false),
        (renewed(manager(), NodeRole::Manager), false),
        (failed, false),
    ] {
        assert_eq!(facts.is_changing_role(), expected, "{facts:#?}");
    }
}
