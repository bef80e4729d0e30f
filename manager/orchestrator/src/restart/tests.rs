//! Restart conditions, attempts and delays. Times are seconds after the start of the test, and
//! `reached` is the time of a task's last state. Each service has one replica and one node.

use types::task::RestartCondition::{self, Any, OnFailure};
use types::task::TaskCause;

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
        assert_eq!(delay_end(&history, history.newest().unwrap(), at(10)), at(expected), "{case}");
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

#[test]
fn reboots_are_no_attempts() {
    for condition in [OnFailure, RestartCondition::None] {
        let service = Fixture::replicated(1, 1).restart_condition(condition).max_restarts(1);
        let fixture = with_failures(service, &[(0, 10), (10, 20), (20, 30)]);
        let mut tasks: Vec<Task> = only_slot(&fixture).tasks.into_iter().cloned().collect();
        let is_restarted =
            |all: &[Task]| is_allowed(&Slot { tasks: all.iter().collect() }, &all[2]);
        tasks[0].status.cause = Some(TaskCause::Lost);
        assert!(!is_restarted(&tasks), "the second failure");
        tasks[1].status.cause = Some(TaskCause::Missing);
        assert_eq!(is_restarted(&tasks), condition == OnFailure, "the first failure");
        tasks[2].status.cause = Some(TaskCause::Lost);
        assert!(is_restarted(&tasks), "{condition:?}");
    }
}

#[test]
fn default_delay_grows_after_ten_quick_failures() {
    // The delay of the policy, earlier quick failures, the end and its time, and the next delay.
    for (policy_secs, earlier, state, ended_secs, expected_secs) in [
        (5, 9, Failed, 6, 5),
        (5, 10, Failed, 6, 10),
        (5, 12, Rejected, 0, 40),
        (5, u32::MAX, Failed, 119, 60),
        (5, 20, Failed, 120, 5),
        (5, 20, Complete, 69, 60),
        (5, 20, Complete, 70, 5),
        (4, 20, Failed, 5, 4),
    ] {
        let service = Fixture::replicated(1, 1).restart_delay_secs(policy_secs);
        let fixture = service.task(slot(1).is(state).created(0).reached(ended_secs));
        let task = Task { quick_failures: earlier, ..only_slot(&fixture).tasks[0].clone() };
        assert_eq!(delay(&task).as_secs(), expected_secs, "{earlier} {state} {ended_secs}");
    }
}

#[test]
fn tasks_from_a_clock_that_was_ahead_are_neither_newer_nor_delayed() {
    let ahead = 1_000_000;
    let failed =
        || with_failures(Fixture::replicated(1, 1).restart_delay_secs(5), &[(ahead, ahead)]);
    let waiting = failed().task(slot(1).is(Ready).desired(Ready).created(ahead));
    assert_eq!(waiting.now(10).actions(), ["2 running"]);
    let corrected = failed().task(slot(1).created(10));
    assert_eq!(only_slot(&corrected).newest().unwrap().id, Fixture::task_id(2));
}
