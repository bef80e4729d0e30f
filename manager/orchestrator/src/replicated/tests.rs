//! Slots and the order of their removal. `Fixture::replicated` takes the numbers of replicas and
//! nodes. `slot(1).on(2)` is a running task in slot 1 on node 2; `is` and `desired` set its states,
//! and `outdated` gives it another spec. Tasks are numbered from 1 as they are added. "2 remove"
//! sets the desired state of task 2; "create 1 ready" creates a READY task in slot 1.

use std::sync::Arc;

use types::TaskState::{Complete, Failed, Preparing, Remove, Running, Shutdown};
use types::container_spec::{Mount, MountKind};
use types::task::RestartCondition::{None as Never, OnFailure};
use types::update::{UpdateState, UpdateStatus};

use crate::fixture::{Fixture, TaskBuilder, at, slot};

/// A service with these replicas and tasks, on three nodes.
fn scaled(replicas: u64, tasks: impl IntoIterator<Item = TaskBuilder>) -> Fixture {
    Fixture::replicated(replicas, 3).tasks(tasks)
}

#[test]
fn lowest_free_slot_numbers_are_used() {
    // Replicas, filled slots, expected actions.
    let table: [(u64, &[u64], &[&str]); 6] = [
        (0, &[], &[]),
        (3, &[], &["create 1 running", "create 2 running", "create 3 running"]),
        (3, &[1, 2, 3], &[]),
        (3, &[2], &["create 1 running", "create 3 running"]),
        (4, &[1, 5], &["create 2 running", "create 3 running"]),
        (2, &[7, 9], &[]),
    ];
    for (replicas, numbers, expected) in table {
        let fixture = scaled(replicas, numbers.iter().map(|number| slot(*number)));
        assert_eq!(fixture.actions(), expected, "{replicas} with {numbers:?}");
    }
}

/// The actions when `tasks`, numbered from 1, are scaled down to `replicas`.
fn scale_down(replicas: u64, tasks: impl IntoIterator<Item = TaskBuilder>) -> Vec<String> {
    scaled(replicas, tasks).actions()
}

#[test]
fn scale_down_starts_with_unassigned_or_updating_slots_and_busiest_nodes() {
    let spread = || [slot(1).on(1), slot(2).on(2), slot(3).on(1), slot(4).on(1), slot(5).on(2)];
    assert_eq!(scale_down(4, spread()), ["4 remove"], "node 1 has three tasks");
    assert_eq!(scale_down(3, spread()), ["4 remove", "5 remove"], "then both nodes have two");
    assert_eq!(scale_down(2, spread()), ["4 remove", "5 remove", "3 remove"]);
    assert_eq!(scale_down(1, spread()).last().unwrap(), "2 remove", "slot 2 goes before slot 1");
    assert_eq!(scale_down(0, spread()).len(), 5);

    let unassigned = [slot(1).unassigned(), slot(2).on(1), slot(3).on(1)];
    assert_eq!(scale_down(2, unassigned), ["1 remove"], "slots without a node are removed first");
    let updating = [slot(1).on(1), slot(1).on(2).outdated(), slot(2).on(3), slot(3).on(3)];
    assert_eq!(scale_down(2, updating), ["1 remove", "2 remove"], "slots in an update go early");
}

#[test]
fn scale_down_prefers_tasks_that_are_not_running() {
    let tasks = [slot(1).is(Preparing), slot(2), slot(3)];
    assert_eq!(scale_down(2, tasks.clone()), ["1 remove"]);
    assert_eq!(scale_down(1, tasks), ["1 remove", "3 remove"]);
    // This also applies if each node has only one task.
    let tasks = [slot(1).on(1).is(Preparing), slot(2).on(2)];
    assert_eq!(scale_down(1, tasks), ["1 remove"]);
}

#[test]
fn scale_down_keeps_running_tasks_before_it_balances_nodes() {
    let crowded = [slot(1).on(1), slot(2).on(1), slot(3).on(2).is(Preparing)];
    assert_eq!(scale_down(2, crowded), ["3 remove"]);
}

/// A failed start-first update, whose tasks are `outdated`, has added slot 2 and begun to replace
/// the only good task. The rollback keeps that task.
#[test]
fn rollback_to_fewer_replicas_keeps_the_tasks_to_which_it_returns() {
    for state in [Preparing, Running, Failed] {
        let tasks = [
            slot(1).on(1),
            slot(1).on(2).outdated().created(1).is(Preparing),
            slot(2).on(3).outdated().created(1).is(state),
        ];
        let fixture = scaled(1, tasks).now(2).service(|service| {
            service.update_status = Some(UpdateStatus::begin(UpdateState::RollbackStarted, at(2)));
        });
        assert_eq!(fixture.actions(), ["3 remove", "2 shutdown"], "{state}");
    }
}

#[test]
fn slot_is_removed_with_its_history() {
    let tasks = [slot(1), slot(2).ended(Failed), slot(2).created(1)];
    assert_eq!(scale_down(1, tasks), ["2 remove", "3 remove"]);
}

#[test]
fn completed_slot_counts_as_filled() {
    let service =
        |replicas, condition| Fixture::replicated(replicas, 1).restart_condition(condition);
    let completed = service(2, OnFailure).task(slot(1).ended(Complete)).task(slot(2));
    assert!(completed.actions().is_empty(), "the completed slot is not filled again");
    let failed = service(1, Never).task(slot(1).ended(Failed));
    assert!(failed.actions().is_empty(), "the failed task may not be restarted");
    let stopped = service(1, Never).task(slot(1).ended(Shutdown));
    assert_eq!(stopped.actions(), ["create 1 running"], "a stopped task leaves its slot empty");
}

#[test]
fn empty_slots_are_filled_or_removed() {
    let stopped_task = |number| slot(number).ended(Shutdown);
    assert_eq!(scaled(1, [slot(1), stopped_task(4)]).actions(), ["2 remove"]);
    // The slot keeps its history when it gets a new task.
    assert_eq!(scaled(2, [slot(1), stopped_task(2)]).actions(), ["create 2 running"]);
    // A new task waits for a stopping one, but not for one that is being removed.
    let stopping = || slot(2).desired(Shutdown);
    assert_eq!(scaled(2, [slot(1), stopping()]).actions(), ["create 2 ready"]);
    assert_eq!(scaled(2, [slot(1), stopping().desired(Remove)]).actions(), ["create 2 running"]);
}

#[test]
fn slots_per_plan_are_limited() {
    let max = super::NEW_SLOTS_MAX as u64;
    // If slots remain, the next plan is due at once, at second 0.
    for (replicas, expected) in [(max, None), (max + 1, Some(0)), (1_000_000_000, Some(0))] {
        let (actions, wake_at) =
            Fixture::replicated(replicas, 1).plan(crate::Orchestrator::default());
        assert_eq!(actions.len(), super::NEW_SLOTS_MAX);
        assert_eq!(wake_at, expected, "{replicas} replicas");
    }
}

#[test]
fn scale_down_keeps_the_slot_that_waits_for_older_data() {
    for (read_only, expected) in [(false, "3 remove"), (true, "1 remove")] {
        let mount =
            Mount { kind: MountKind::Volume, source: "db".into(), read_only, ..Mount::default() };
        let fixture = Fixture::replicated(1, 3)
            .service(|service| Arc::make_mut(&mut service.spec.task).container.mounts = vec![mount])
            .tasks([
                slot(1).on(1).is(Shutdown).desired(Shutdown).with_container(),
                slot(1).unassigned().created(1),
                slot(2).on(2).created(2).with_container(),
            ]);
        assert_eq!(fixture.now(3).actions()[0], expected);
    }
}
