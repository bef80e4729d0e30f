//! Deleted and kept tasks, and the time of deletion. "delete 2" deletes the second added task.
//! `Fixture::replicated` takes the numbers of replicas and nodes. `slot(1)` builds a running task
//! in slot 1; `created` and `reached` set the seconds of its creation and of its last state.

use std::sync::Arc;

use types::TaskState::{
    Assigned, Complete, Failed, New, Orphaned, Pending, Preparing, Ready, Remove, Running, Shutdown,
};
use types::update::UpdateStatus;

use super::*;
use crate::fixture::{Fixture, SERVICE, TaskBuilder, at, slot};

/// Adds this number of failed tasks to slot 1, one per second, and then a running one.
fn with_failures(fixture: Fixture, failed_count: u64) -> Fixture {
    let old = |secs| slot(1).ended(Failed).created(secs).reached(secs);
    fixture.tasks((0..failed_count).map(old)).task(slot(1).created(failed_count))
}

fn with_limit(mut fixture: Fixture, limit: i64) -> Fixture {
    let mut cluster = types::testing::cluster();
    cluster.spec.task_history_limit = limit;
    fixture.apply(at(0), vec![Action::Create(cluster.into())]);
    fixture
}

fn deleted(fixture: &Fixture) -> Vec<String> {
    fixture.actions_of(Reaper::default())
}

#[test]
fn history_limit_includes_active_task() {
    // Each row has the history limit (negative: unlimited), and the failed and deleted tasks.
    let table: [(i64, u64, usize); 8] =
        [(5, 4, 0), (5, 5, 1), (5, 9, 5), (2, 9, 8), (1, 9, 9), (0, 9, 9), (-1, 9, 0), (0, 0, 0)];
    for (limit, failed_count, expected) in table {
        let fixture = with_limit(with_failures(Fixture::replicated(1, 1), failed_count), limit);
        let deletions = deleted(&fixture);
        assert_eq!(deletions.len(), expected, "limit {limit}, {failed_count} failed");
        let oldest: Vec<_> = (1..=expected).map(|number| format!("delete {number}")).collect();
        assert_eq!(deletions, oldest, "the oldest tasks are deleted, never the active one");
    }
    let default_limit = with_failures(Fixture::replicated(1, 1), 6);
    assert_eq!(deleted(&default_limit).len(), 2, "the default limit is 5");
}

#[test]
fn history_includes_restart_attempts() {
    let fixture = Fixture::replicated(1, 1).max_restarts(7);
    assert_eq!(deleted(&with_failures(fixture, 9)).len(), 2, "8 of 10 tasks are kept");
    let forever = Fixture::replicated(1, 1).max_restarts(u64::MAX);
    assert_eq!(deleted(&with_failures(forever, 9)).len(), 0);
}

#[test]
fn predecessor_is_kept_until_task_is_running() {
    let with_next = |next: TaskBuilder| {
        let tasks = [slot(1).ended(Failed), slot(1).ended(Failed).created(1), next.created(2)];
        with_limit(Fixture::replicated(1, 1).tasks(tasks), 0)
    };
    assert_eq!(deleted(&with_next(slot(1).is(Ready).desired(Ready))), ["delete 1"]);
    assert_eq!(deleted(&with_next(slot(1).is(Preparing))), ["delete 1"]);
    assert_eq!(deleted(&with_next(slot(1))), ["delete 1", "delete 2"]);
    // The default status is "updating". The predecessor then shows that the slot was updated.
    let updating =
        with_next(slot(1)).service(|service| service.update_status = Some(UpdateStatus::default()));
    assert_eq!(deleted(&updating), ["delete 1"]);
}

#[test]
fn last_task_of_completed_slot_is_kept() {
    let done = slot(1).ended(Complete);
    let fixture = Fixture::replicated(1, 1).task(done.clone()).task(done.created(1));
    assert_eq!(deleted(&with_limit(fixture, 0)), ["delete 1"]);
}

#[test]
fn running_tasks_are_not_deleted() {
    let stopping = |secs| slot(1).is(Running).desired(Shutdown).created(secs);
    let fixture = Fixture::replicated(1, 1)
        .task(stopping(0))
        .task(slot(1).unassigned().desired(Shutdown).created(1))
        .task(slot(1).created(2));
    assert_eq!(deleted(&with_limit(fixture, 1)), ["delete 2"], "task 2 was never assigned");
}

#[test]
fn removed_tasks_are_deleted_after_they_end() {
    // A task, and whether it is deleted. Node 9 does not exist.
    let table = [
        (slot(1).unassigned().is(New), true),
        (slot(1).unassigned().is(Pending), true),
        (slot(1).is(Assigned), false),
        (slot(1).is(Running), false),
        (slot(1).is(Shutdown), true),
        (slot(1).is(Failed), true),
        (slot(1).on(9).is(Running), true),
    ];
    for (task, expected) in table {
        let fixture = Fixture::replicated(0, 1).task(task.desired(Remove));
        assert_eq!(!deleted(&fixture).is_empty(), expected, "{:?}", fixture.state.tasks().next());
    }
}

#[test]
fn orphaned_tasks_of_removed_services_are_deleted() {
    let mut fixture = Fixture::replicated(1, 1).task(slot(1).ended(Orphaned));
    assert!(deleted(&fixture).is_empty());
    let removal = Action::Remove { id: ObjectId::Service(SERVICE), version: None };
    fixture.apply(at(0), vec![removal]);
    assert_eq!(deleted(&fixture), ["delete 1"]);
}

#[test]
fn deletions_are_batched() {
    let fixture = with_failures(Fixture::replicated(1, 1), 9);
    let mut reaper = Reaper::default();
    let created = |task: &Arc<Task>| Change { old: None, new: Some(Object::Task(task.clone())) };
    for task in fixture.state.tasks() {
        reaper.observe(&created(task));
    }
    let plan = fixture.plan_with(&mut reaper);
    assert_eq!((plan.transactions.len(), plan.wake_at), (0, Some(fixture.now.plus(GATHER_DELAY))));
    let later = fixture.later(GATHER_DELAY);
    assert_eq!(later.plan_with(&mut reaper).transactions.concat().len(), 5, "5 of 10 are kept");

    // If `GATHERED_MAX` tasks are marked as changed, the reaper does not wait to gather more.
    for number in 0..GATHERED_MAX {
        reaper.tasks.insert(TaskId::from_number(number as u128 + 1));
    }
    let plan = later.plan_with(&mut reaper);
    assert_eq!(plan, Plan::default(), "no marked task is meant to be removed");
    assert!(reaper.tasks.is_empty());
}

#[test]
fn lower_limit_applies_to_existing_tasks() {
    let mut fixture = with_limit(with_failures(Fixture::replicated(1, 1), 4), 5);
    let mut reaper = Reaper::default();
    let mut cluster = types::Cluster::clone(fixture.state.cluster().unwrap());
    cluster.spec.task_history_limit = 2;
    let update = Action::Update(Object::Cluster(Arc::new(cluster)));
    for change in fixture.apply(at(0), vec![update]) {
        reaper.observe(&change);
    }
    // The first plan only starts the delay.
    fixture.plan_with(&mut reaper);
    let later = fixture.later(GATHER_DELAY);
    assert_eq!(later.plan_with(&mut reaper).transactions.concat().len(), 3, "2 of 5 are kept");
}

#[test]
fn last_task_with_a_container_is_kept_in_addition_to_the_limit() {
    let rejected = |secs| slot(1).ended(TaskState::Rejected).created(secs);
    // Only task 1 has had a container, which shows that the slot no longer awaits dependencies.
    for (depends_on, expected) in [
        (vec![], &["delete 1", "delete 2"][..]),
        (vec![types::dependency::Dependency::default()], &["delete 2"]),
    ] {
        let mut fixture = with_limit(Fixture::replicated(1, 1), 1)
            .service(|service| service.spec.depends_on = depends_on)
            .task(slot(1).desired(Shutdown))
            .task(rejected(1))
            .task(rejected(2))
            .task(slot(1).is(Ready).desired(Ready).created(3));
        let status = types::TaskStatus {
            state: Shutdown,
            container_status: Some(types::task::ContainerStatus::default()),
            ..types::TaskStatus::default()
        };
        let task = Fixture::task_id(1);
        fixture.apply(at(0), vec![Action::TaskStatus { task, status }]);
        assert_eq!(deleted(&fixture), expected);
    }
}
