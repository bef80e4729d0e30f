//! The actions and the status in each transition of a node's lifecycle, and limits for repeats.

use super::*;
use crate::node::facts::{Certificate, PAUSE_MIN, RenewalError};
use Action::*;
use LocalNodeState::{Active, Error, Locked, Pending};

const NOW: Timestamp = Timestamp(1_000_000_000_000_000_000);
/// One second after [`NOW`], by which [`PAUSE_MIN`] after an attempt at [`NOW`] has passed.
const CHECK_TIME: Timestamp = Timestamp(NOW.0 + 1_000_000_000);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A certificate that is valid for 90 days, and due for renewal after 50.
fn certificate(role: NodeRole) -> Certificate {
    let renew_at = NOW.plus(DAY * 50);
    Certificate { role, not_before: NOW, not_after: NOW.plus(DAY * 90), renew_at }
}

/// A worker that has run for some time.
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

fn after_failed_renewal(facts: Facts, cause: RenewalCause) -> Facts {
    changed(facts, |facts| facts.record_failed_renewal(failed_renewal(cause), NOW))
}

fn after_renewal(facts: Facts, role: NodeRole) -> Facts {
    changed(facts, |facts| facts.record_renewal(certificate(role), NOW))
}

/// The actions at [`CHECK_TIME`], other than waiting.
fn due_actions(facts: &Facts) -> Vec<Action> {
    decide(facts, CHECK_TIME).into_iter().filter(|action| !matches!(action, Wait(_))).collect()
}

/// Asserts the due actions and the state at [`CHECK_TIME`].
#[track_caller]
fn check(facts: Facts, actions: &[Action], expected_state: LocalNodeState) {
    assert_eq!(due_actions(&facts), actions, "{facts:#?}");
    let (state, _) = status(&facts, CHECK_TIME);
    assert_eq!(state, expected_state, "{facts:#?}");
}

#[test]
fn new_address_is_used_before_anything_else() {
    for node in [worker(), manager(), changed(manager(), expire)] {
        let moved = changed(node, |facts| facts.has_new_address = true);
        check(moved, &[ChangeAddress], Active);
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
        let shortly_before = Timestamp(due.0 - 1);
        assert_eq!(decide(&facts, shortly_before), [Wait(due)]);
        assert_eq!(decide(&facts, due), [RenewCertificate]);
    }
}

#[test]
fn joining_node_is_pending_until_registered_and_member() {
    let new = Facts { has_agent: false, is_registered: false, ..worker() };
    check(new.clone(), &[StartAgent], Pending);
    check(changed(new, |facts| facts.has_agent = true), &[], Pending);
    check(worker(), &[], Active);
    // A manager already runs during its join. Its control API opens once it has the state.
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
fn restart_starts_manager_and_agent_with_a_valid_certificate() {
    check(changed(worker(), |facts| facts.has_agent = false), &[StartAgent], Active);
    let restarted = changed(manager(), |facts| {
        facts.has_agent = false;
        facts.manager = ManagerState::Stopped;
        facts.membership = Membership::Unknown;
    });
    check(restarted.clone(), &[StartManager, StartAgent], Pending);
    // Other managers reject an expired certificate, so it is renewed before anything starts.
    let expired = changed(restarted, expire);
    check(expired.clone(), &[RenewCertificate], Pending);
    let failed = changed(expired, |facts| {
        // The renewal fails at the time of the check, so its pause has not passed yet.
        facts.record_failed_renewal(failed_renewal(RenewalCause::Managers), CHECK_TIME);
    });
    check(failed, &[StartManager, StartAgent], Error);
}

#[test]
fn failed_agent_is_started_again() {
    let failed = changed(worker(), |facts| facts.record_agent_failure(NOW));
    assert_eq!(decide(&failed, NOW), [Wait(NOW.plus(PAUSE_MIN))]);
    check(failed, &[StartAgent], Active);
}

#[test]
fn promotion_renews_the_certificate_and_starts_the_manager() {
    let renew_now = false;
    let promoted = changed(worker(), |facts| facts.record_notice(NodeRole::Manager, renew_now));
    check(promoted.clone(), &[RenewCertificate], Active);
    let renewed = after_renewal(promoted, NodeRole::Manager);
    check(renewed.clone(), &[StartManager], Pending);
    let failed = changed(renewed, |facts| {
        facts.record_manager_start(Err("port in use".to_owned()), NOW);
    });
    check(failed, &[StartManager], Error);
}

#[test]
fn demotion_stops_the_manager_and_deletes_its_log() {
    let renew_now = false;
    let demoted = changed(manager(), |facts| facts.record_notice(NodeRole::Worker, renew_now));
    check(demoted.clone(), &[RenewCertificate], Active);
    let renewed = after_renewal(demoted, NodeRole::Worker);
    check(renewed.clone(), &[StopManager], Pending);
    let stopped = changed(renewed, |facts| facts.manager = ManagerState::Stopped);
    check(stopped.clone(), &[DeleteRaftLog], Active);
    let deleted = changed(stopped, |facts| facts.record_log_deletion(Ok(()), NOW));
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
    let deleted = changed(stopped, |facts| facts.record_log_deletion(Ok(()), NOW));
    check(deleted.clone(), &[RenewCertificate], Pending);
    // Only a new certificate starts another manager.
    for (role, next) in [(NodeRole::Worker, vec![]), (NodeRole::Manager, vec![StartManager])] {
        assert_eq!(due_actions(&after_renewal(deleted.clone(), role)), next, "{role}");
    }
}

#[test]
fn removed_from_the_cluster() {
    // A rejection by one manager only causes a renewal, in which a quorum confirms the removal.
    let rejected = changed(worker(), |facts| facts.rejection = Some(Rejection::Node));
    check(rejected.clone(), &[RenewCertificate], Active);
    let unconfirmed = after_failed_renewal(rejected, RenewalCause::Managers);
    check(unconfirmed.clone(), &[RenewCertificate], Error);
    let removed = changed(unconfirmed, |facts| facts.is_removed = true);
    check(removed, &[ArchiveState], Error);
    // That the managers do not know the node proves no removal, so it only shows an error.
    check(after_failed_renewal(worker(), RenewalCause::NodeUnknown), &[], Error);
}

#[test]
fn certificate_due_or_expired() {
    let due = changed(worker(), |facts| facts.certificate.as_mut().unwrap().renew_at = NOW);
    check(due.clone(), &[RenewCertificate], Active);
    // A failed renewal is no error for users until the certificate expires.
    let failed = after_failed_renewal(due, RenewalCause::Managers);
    check(failed.clone(), &[RenewCertificate], Active);
    check(changed(failed, expire), &[RenewCertificate], Error);
}

#[test]
fn certificate_refused_by_the_managers() {
    let refused = changed(worker(), |facts| facts.rejection = Some(Rejection::Certificate));
    check(refused.clone(), &[RenewCertificate], Active);
    let failed = after_failed_renewal(refused, RenewalCause::Managers);
    let (_, text) = status(&failed, NOW);
    assert!(text.starts_with("mutual TLS"), "{text}");
    check(after_renewal(failed, NodeRole::Worker), &[], Active);
}

#[test]
fn exposed_key_is_renewed() {
    for facts in [worker(), manager()] {
        let exposed = changed(facts, |facts| facts.is_key_exposed = true);
        check(exposed, &[RenewCertificate], Active);
    }
}

#[test]
fn locked_node_waits_for_its_key_but_can_leave() {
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
fn manager_without_leader_issues_its_own_certificate() {
    let leaderless = changed(manager(), |facts| facts.manager = LEADERLESS);
    check(leaderless.clone(), &[], Active);
    // Without a leader no other manager renews the certificate, so this one issues it next.
    let expired = changed(leaderless, expire);
    check(expired.clone(), &[RenewCertificate], Active);
    let failed = after_failed_renewal(expired, RenewalCause::Managers);
    check(failed.clone(), &[IssueOwnCertificate], Error);
    let with_leader = changed(failed.clone(), |facts| facts.manager = FOLLOWER);
    check(with_leader, &[RenewCertificate], Error);
    // After its own attempt has failed, it tries the other managers again.
    check(after_failed_renewal(failed, RenewalCause::ThisNode), &[RenewCertificate], Error);
}

#[test]
fn certificate_follows_a_step_of_the_clock() {
    let earlier = Timestamp(NOW.0 / 2);
    let redates = |facts: &Facts, now| decide(facts, now) == [RedateCertificate];
    let mut leader = changed(manager(), |facts| facts.manager = LEADERLESS);
    assert!(redates(&leader, earlier));
    assert!(!redates(&manager(), earlier) && !redates(&worker(), earlier));
    // A failed attempt keeps nothing else from happening.
    leader.redatings.record(earlier);
    leader.has_agent = false;
    assert_eq!(decide(&leader, earlier), [StartAgent]);
    // After the correction of a clock that was behind, the old certificate needs no manager.
    let with_kept = changed(worker(), |facts| facts.kept_certificate = facts.certificate);
    assert!(!redates(&with_kept, NOW));
    assert!(redates(&changed(with_kept, expire), NOW));
}

#[test]
fn manager_with_failed_storage_restarts_with_its_log() {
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
                    // This bound only ends an endless loop. The callers check a tighter one.
                    assert!(actions < 20_000, "{action:?} repeats: {facts:#?}");
                    apply(&mut facts, action, now);
                }
            }
        }
    }
    actions
}

/// At most two actions per longest pause of 30 s, and 50 more while the pauses are shorter.
const DAILY_ACTIONS_MAX: usize = 2 * (DAY.as_secs() / 30) as usize + 50;
/// The lower bound shows that the node keeps trying.
const DAILY_ACTIONS: std::ops::Range<usize> = 100..DAILY_ACTIONS_MAX;

#[test]
fn no_renewal_repeats_without_pause() {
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
            facts.record_failed_renewal(failed_renewal(cause), now);
        });
        assert!(DAILY_ACTIONS.contains(&count), "{role}: {count}");
        // Renewals succeed, but the managers reject the new certificate too.
        let count = count_actions(changed(start.clone(), reject), |facts, _, now| {
            facts.record_renewal(certificate(role), now);
            reject(facts);
        });
        assert!(DAILY_ACTIONS.contains(&count), "{role}: {count}");
        // Clocks differ by more than the lifetime of a certificate.
        let count = count_actions(changed(start, expire), |facts, _, now| {
            facts.record_renewal(expiring(role), now);
        });
        assert!(DAILY_ACTIONS.contains(&count), "{role}: {count}");
    }
}

#[test]
fn no_start_of_a_manager_repeats_without_pause() {
    // The manager fails right after each start, or cannot start.
    let stopped = changed(manager(), |facts| facts.manager = ManagerState::Stopped);
    for result in [Ok(()), Err("no permission".to_owned())] {
        let count = count_actions(stopped.clone(), |facts, action, now| match action {
            StartManager => {
                facts.record_manager_start(result.clone(), now);
                if result.is_ok() {
                    facts.manager = ManagerState::Ended;
                }
            }
            _ => facts.manager = ManagerState::Stopped,
        });
        assert!(DAILY_ACTIONS.contains(&count), "{result:?}: {count}");
    }
    // The manager is removed from each group that it joins.
    let count = count_actions(stopped, |facts, action, now| match action {
        StartManager => {
            facts.record_manager_start(Ok(()), now);
            facts.manager = ManagerState::Ended;
            facts.membership = Membership::Removed;
        }
        StopManager => facts.manager = ManagerState::Stopped,
        DeleteRaftLog => facts.record_log_deletion(Ok(()), now),
        _ => facts.record_renewal(certificate(NodeRole::Manager), now),
    });
    // Each round has four actions instead of two.
    assert!((DAILY_ACTIONS.start..2 * DAILY_ACTIONS_MAX).contains(&count), "{count}");
}

#[test]
fn pauses_survive_a_clock_that_is_set_back() {
    let mut attempts = Attempts::default();
    attempts.record(NOW);
    assert!(!attempts.is_due(NOW));
    assert!(attempts.is_due(NOW.plus(PAUSE_MIN)));
    let much_earlier = Timestamp(NOW.0 / 2);
    assert!(attempts.is_due(much_earlier));
}

#[test]
fn only_promotion_demotion_and_eviction_change_the_role() {
    let removed = changed(manager(), |facts| facts.membership = Membership::Removed);
    let failed = changed(manager(), |facts| facts.manager = ManagerState::Ended);
    for (facts, expected) in [
        (after_renewal(worker(), NodeRole::Manager), true),
        (after_renewal(manager(), NodeRole::Worker), true),
        (removed, true),
        (after_renewal(worker(), NodeRole::Worker), false),
        (after_renewal(manager(), NodeRole::Manager), false),
        (failed, false),
    ] {
        assert_eq!(facts.is_changing_role(), expected, "{facts:#?}");
    }
}

#[test]
fn copy_changes_nothing_of_its_original() {
    let idle = Wait(CHECK_TIME.plus(WAIT_MAX));
    for (facts, expected) in [
        (worker(), idle),
        (changed(worker(), expire), idle),
        (changed(worker(), |facts| facts.has_new_address = true), idle),
        (manager(), StopManager),
        (changed(manager(), |facts| facts.manager = ManagerState::Stopped), idle),
        (changed(manager(), |facts| facts.request = Some(Request::Leave)), DeleteState),
    ] {
        let copy = Facts { is_copy: true, ..facts };
        assert_eq!(decide(&copy, CHECK_TIME), [expected], "{copy:?}");
        assert_eq!(status(&copy, CHECK_TIME), (Error, COPY.to_owned()));
    }
}
