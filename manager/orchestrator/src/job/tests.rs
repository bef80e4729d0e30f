//! When the tasks of a job start. Tasks are numbered from 1 as they are added, and `slot(1)` is a
//! running one. "2 shutdown" sets the desired state of task 2; "create 1 ready" creates a task with
//! the desired state READY in slot 1, or with `n1` on node 1.

use types::TaskState::{Complete, Failed, Running, Shutdown};
use types::service::ServiceMode;
use types::task::RestartCondition::None as Never;

use crate::fixture::{Fixture, TaskBuilder, slot};

/// A job on two nodes that runs `max_concurrent` tasks at a time, until enough have completed.
fn job(max_concurrent: u64, total_completions: u64) -> Fixture {
    let mode = ServiceMode::ReplicatedJob { max_concurrent, total_completions };
    Fixture::with_mode(mode, 2).restart_delay_secs(0).max_restarts(2)
}

fn completed(slot_number: u64) -> TaskBuilder {
    slot(slot_number).ended(Complete)
}

/// Starts the next run, as an update does.
fn next_run(fixture: Fixture) -> Fixture {
    fixture.service(|service| {
        let now = service.meta.updated_at;
        service.job_status = service.job_status.map(|status| status.next(now));
    })
}

#[test]
fn tasks_run_until_all_have_completed() {
    let failed = |slot_number| slot(slot_number).ended(Failed);
    let table: [(&str, Fixture, &[&str]); 10] = [
        ("new", job(2, 5), &["create 1 running", "create 2 running"]),
        ("no room for more", job(2, 5).task(slot(1)).task(slot(2)), &[]),
        (
            "one has completed",
            job(2, 5).task(slot(1).is(Complete)).task(slot(2)),
            &["1 shutdown", "create 3 running"],
        ),
        ("the last one", job(2, 3).task(completed(1)).task(completed(2)), &["create 3 running"]),
        ("all have completed", job(2, 2).task(completed(1)).task(completed(2)), &[]),
        (
            "a failure is repeated",
            job(1, 2).task(slot(1).is(Failed)),
            &["1 shutdown", "create 1 running"],
        ),
        (
            "a failure without restarts does not stop the others",
            job(1, 2).restart_condition(Never).max_restarts(0).task(failed(1)),
            &["create 2 running"],
        ),
        (
            "the node of a task is lost",
            job(1, 2).task(slot(1).on(2)).down(2),
            &["1 shutdown", "create 1 running"],
        ),
        ("raised limit", job(3, 5).task(slot(1)), &["create 2 running", "create 3 running"]),
        ("lowered limit", job(1, 5).task(slot(1)).task(slot(2)), &[]),
    ];
    for (case, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}

#[test]
fn next_run_starts_from_the_beginning() {
    let fixture = || job(1, 2).task(completed(1)).task(slot(2));
    assert_eq!(
        next_run(fixture()).actions(),
        ["2 shutdown", "create 1 running"],
        "completed tasks remain as history"
    );
    let actions_after = |state| {
        let first_run = job(2, 1).task(slot(1).is(state).desired(Shutdown));
        next_run(first_run).actions()
    };
    assert_eq!(actions_after(Running), ["create 1 ready"], "the earlier task still runs");
    assert_eq!(actions_after(Shutdown), ["create 1 running"]);
}

#[test]
fn global_job_runs_once_on_each_node() {
    // The fixture has two nodes. All tasks of a global job have the slot number 0.
    let fixture = || Fixture::with_mode(ServiceMode::GlobalJob {}, 2).restart_delay_secs(0);
    let on = |node| slot(0).on(node);
    let completed_on = |node| on(node).ended(Complete);
    let table: [(&str, Fixture, &[&str]); 6] = [
        ("new", fixture(), &["create n1 running", "create n2 running"]),
        ("a node joined", fixture().task(completed_on(1)), &["create n2 running"]),
        ("complete", fixture().task(completed_on(1)).task(completed_on(2)), &[]),
        ("drained", fixture().task(completed_on(1)).task(on(2)).drained(2), &["2 shutdown"]),
        (
            "active again",
            fixture().task(completed_on(1)).task(on(2).ended(Shutdown)),
            &["create n2 running"],
        ),
        (
            "next run",
            next_run(fixture().task(completed_on(1)).task(on(2).is(Running))),
            &["create n1 running", "2 shutdown"],
        ),
    ];
    for (case, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}
