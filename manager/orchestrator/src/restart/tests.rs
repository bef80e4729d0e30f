//! Restart conditions, attempts and delays. Times are seconds after the start of the test, and
//! `reached` is the time of a task's last state. Each service has one replica and one node.

use types::task::RestartCondition::{self, Any, OnFailure};

use super::*;
use crate::fixture::{Fixture, SERVICE, at, slot};
use crate::slot::group_by_slot;

use TaskState::{Complete, Failed, Ready, Rejected, Running, Shutdown};

fn only_slot(fixture: &Fixture) -> Slot<'_> {
    let tasks: Vec<_> = fixture.state.tasks_of_service(SERVICE).map(|task| &**task).collect();
    group_by_slot(&tasks).into_values().next().unwrap()
}

fn may_restart(fixture: &Fixture) -> bool {
    let history = only_slot(fixture);
    is_allowed(&history, history.newest().unwrap())
}

#[test]
fn restart_conditions_are_respected() {
    let table: [(RestartCondition, TaskState, bool); 9] = [
        (RestartCondition::None, Complete, false),
        (RestartCondition::None, Failed, false),
        (RestartCondition::None, Rejected, false),
        (OnFailure, Complete, false),
        (OnFailure, Failed, true),
        (OnFailure, Rejected, true),
        (Any, Complete, true),
        (Any, Failed, true),
        (Any, Rejected, true),
    ];
    for (condition, state, is_restarted) in table {
        let fixture =
            Fixture::replicated(1, 1).restart_condition(condition).task(slot(1).is(state));
        assert_eq!(may_restart(&fixture), is_restarted, "{condition:?} {state}");
    }
}

/// Adds a failed task for each pair of creation time and end time.
fn with_failures(fixture: Fixture, times: &[(u64, u64)]) -> Fixture {
    times.iter().fold(fixture, |fixture, (created, ended)| {
        fixture.task(slot(1).ended(Failed).created(*created).reached(*ended))
    })
}

#[test]
fn attempts_are_derived_from_stored_tasks() {
    let max_two = || Fixture::replicated(1, 1).restart_delay_secs(0).max_restarts(2);
    assert!(may_restart(&with_failures(max_two(), &[(0, 10)])), "the first task is not a restart");
    assert!(may_restart(&with_failures(max_two(), &[(0, 10), (10, 20)])));
    assert!(!may_restart(&with_failures(max_two(), &[(0, 10), (10, 20), (20, 30)])));
}

#[test]
fn attempts_outside_the_window_do_not_count() {
    let max_two =
        || Fixture::replicated(1, 1).restart_delay_secs(0).max_restarts(2).restart_window_secs(15);
    assert!(
        !may_restart(&with_failures(max_two(), &[(0, 10), (10, 17), (17, 24)])),
        "created at 10 and 17, ended at 24"
    );
    assert!(
        may_restart(&with_failures(max_two(), &[(0, 10), (10, 20), (20, 30)])),
        "the restart at 10 is outside of the window"
    );
}

#[test]
fn rescheduling_and_updates_are_not_attempts() {
    let max_one = || Fixture::replicated(1, 1).restart_delay_secs(0).max_restarts(1);
    let moved = max_one()
        .task(slot(1).ended(Shutdown).created(0).reached(12))
        .task(slot(1).is(Failed).created(10).reached(20));
    assert!(may_restart(&moved), "its predecessor was stopped");
    // A predecessor that ended after the creation of its successor was not restarted.
    let ended_late = max_one()
        .task(slot(1).ended(Failed).created(0).reached(15))
        .task(slot(1).is(Failed).created(10).reached(20));
    assert!(may_restart(&ended_late), "its predecessor was only later found to have failed");
    // Any spec version other than that of the service works here.
    let updated = max_one()
        .task(slot(1).ended(Failed).created(0).reached(10).version(7))
        .task(slot(1).is(Failed).created(10).reached(20));
    assert!(may_restart(&updated), "restarts of another version do not count");
    assert!(!may_restart(&with_failures(max_one(), &[(0, 10), (10, 20)])));
}

#[test]
fn only_restarts_are_delayed() {
    let delayed = || Fixture::replicated(1, 1).restart_delay_secs(5);
    let next = || slot(1).is(Ready).desired(Ready).created(10);
    // The last column is the time at which the task `next` may start.
    let table = [
        ("restart", delayed().task(slot(1).is(Failed).reached(10)).task(next()), 15),
        ("completion", delayed().task(slot(1).is(Complete).reached(10)).task(next()), 15),
        ("moved", delayed().task(slot(1).is(Shutdown).reached(11)).task(next()), 10),
        ("still runs", delayed().task(slot(1).is(Running)).task(next()), 10),
        ("updated", delayed().task(slot(1).outdated().is(Failed).reached(10)).task(next()), 10),
        ("first", delayed().task(next()), 10),
    ];
    for (case, fixture, expected) in table {
        let history = only_slot(&fixture);
        assert_eq!(delay_end(&history, history.newest().unwrap()), at(expected), "{case}");
    }
}

#[test]
fn rejected_tasks_wait_at_least_a_second() {
    for (delay_secs, state, expected_ms) in
        [(0, Failed, 0), (0, Rejected, 1000), (5, Failed, 5000), (5, Rejected, 5000)]
    {
        let fixture =
            Fixture::replicated(1, 1).restart_delay_secs(delay_secs).task(slot(1).is(state));
        let task = fixture.state.task(Fixture::task_id(1)).unwrap();
        assert_eq!(delay(task), Duration::from_millis(expected_ms), "{delay_secs} {state}");
    }
}
