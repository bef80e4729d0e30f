//! Plans for a single slot, depending on its tasks.

use types::TaskSpec;
use types::task::RestartCondition::{Any, None as Never};
use types::update::{UpdateOrder, UpdateState, UpdateStatus};

use super::*;
use crate::fixture::{Fixture, TaskOf, slot};

use TaskState::{Failed, Orphaned, Preparing, Ready, Rejected, Shutdown, Starting};

fn one(tasks: impl IntoIterator<Item = TaskOf>) -> Fixture {
    tasks.into_iter().fold(Fixture::replicated(1, 3).policy(Any, 5, 0, 0), Fixture::task)
}

#[test]
fn failed_and_lost_tasks_are_replaced() {
    let table: [(&str, Fixture, &[&str]); 10] = [
        ("runs", one([slot(1)]), &[]),
        ("is being prepared", one([slot(1).is(Preparing)]), &[]),
        ("failed", one([slot(1).is(Failed)]), &["1 shutdown", "create 1 ready"]),
        (
            "failed, no delay",
            Fixture::replicated(1, 1).policy(Any, 0, 0, 0).task(slot(1).is(Failed)),
            &["1 shutdown", "create 1 running"],
        ),
        (
            "failed, policy none",
            Fixture::replicated(1, 1).policy(Never, 5, 0, 0).task(slot(1).is(Failed)),
            &["1 shutdown"],
        ),
        (
            "drained, policy none",
            Fixture::replicated(1, 1).policy(Never, 5, 0, 0).task(slot(1)).drained(1),
            &["1 shutdown", "create 1 ready"],
        ),
        ("node is down", one([slot(1)]).down(1), &["1 shutdown", "create 1 running"]),
        ("node was removed", one([slot(1).on(9)]), &["1 shutdown", "create 1 running"]),
        ("orphaned", one([slot(1).on(9).is(Orphaned)]), &["1 shutdown", "create 1 running"]),
        (
            "failed before its node went down",
            one([slot(1).is(Failed)]).down(1),
            &["1 shutdown", "create 1 ready"],
        ),
    ];
    for (what, fixture, expected) in table {
        assert_eq!(fixture.lines(), expected, "{what}");
    }
}

#[test]
fn delayed_task_starts_after_delay() {
    let restarted = || {
        one([
            slot(1).is(Failed).wanted(Shutdown).reached(10),
            slot(1).is(Ready).wanted(Ready).made(10),
        ])
    };
    let plan = |fixture: Fixture| fixture.plan(crate::Orchestrator::default());
    assert_eq!(plan(restarted().now(10)), (vec![], Some(15)));
    assert_eq!(plan(restarted().now(14)), (vec![], Some(15)));
    assert_eq!(plan(restarted().now(15)), (vec!["2 running".to_owned()], None));
}

#[test]
fn rescheduled_task_waits_for_predecessor() {
    let moved =
        |old: TaskOf| one([old.wanted(Shutdown), slot(1).on(2).is(Ready).wanted(Ready).made(10)]);
    let plan = |fixture: Fixture| fixture.plan(crate::Orchestrator::default());
    let started = (vec!["2 running".to_owned()], None);
    assert_eq!(plan(moved(slot(1)).now(10)), (vec![], Some(70)), "it waits for at most a minute");
    assert_eq!(plan(moved(slot(1)).now(69)), (vec![], Some(70)));
    assert_eq!(plan(moved(slot(1)).now(70)), started);
    assert_eq!(plan(moved(slot(1).is(Shutdown).reached(11)).now(11)), started);
    assert_eq!(plan(moved(slot(1)).now(11).down(1)), started);
    assert_eq!(plan(moved(slot(1).on(9)).now(11)), started, "its node was removed");
    assert_eq!(plan(moved(slot(1).unassigned()).now(11)), started, "it was never assigned");
}

#[test]
fn predecessor_timeout_starts_after_delay() {
    let table = [(0, 10 + 60), (5, 15 + 60), (120, 130 + 60)];
    for (delay, latest) in table {
        let fixture = Fixture::replicated(1, 2)
            .policy(Any, delay, 0, 0)
            .task(slot(1).wanted(Shutdown))
            .task(slot(1).is(Failed).wanted(Shutdown).made(5).reached(10))
            .task(slot(1).on(2).is(Ready).wanted(Ready).made(10));
        let early = fixture.now(latest - 1);
        assert_eq!(early.lines(), [""; 0], "delay {delay}");
        assert_eq!(early.now(latest).lines(), ["3 running"], "delay {delay}");
    }
}

#[test]
fn replacement_waits_for_the_grace_period_of_its_predecessor() {
    let mut spec = TaskSpec::default();
    spec.container.stop_grace_period = Some(Duration::from_secs(300));
    spec.container.stop_delay = Some(Duration::from_secs(20));
    let fixture =
        one([slot(1).spec(spec).wanted(Shutdown), slot(1).on(2).is(Ready).wanted(Ready).made(10)]);
    let early = fixture.now(10 + 320);
    assert_eq!(early.lines(), [""; 0]);
    assert_eq!(early.now(10 + 335).lines(), ["2 running"]);
}

#[test]
fn failure_during_delay_does_not_shorten_next_delay() {
    let fixture = one([
        slot(1).is(Rejected).wanted(Shutdown).reached(10),
        slot(1).is(Rejected).wanted(Ready).made(10).reached(11),
    ]);
    let early = fixture.now(11);
    assert_eq!(early.plan(crate::Orchestrator::default()), (vec![], Some(15)));
    assert_eq!(early.now(15).lines(), ["2 shutdown", "create 1 ready"]);
}

#[test]
fn duplicate_tasks_are_reduced_to_the_best_one() {
    let table: [(&str, Fixture, &[&str]); 4] = [
        ("the running task", one([slot(1).is(Preparing), slot(1).on(2)]), &["1 shutdown"]),
        (
            "the older task, which the other may have stood in for",
            one([slot(1), slot(1).on(2).made(1)]),
            &["2 remove"],
        ),
        (
            "the task on an active node",
            one([slot(1), slot(1).on(2).is(Preparing)]).drained(1),
            &["1 shutdown"],
        ),
        (
            "both failed: one replacement",
            one([slot(1).is(Failed), slot(1).is(Failed).made(1)]),
            &["1 shutdown", "2 shutdown", "create 1 ready"],
        ),
    ];
    for (what, fixture, expected) in table {
        assert_eq!(fixture.lines(), expected, "{what}");
    }
}

/// An update in progress that is paused, so that slots are only maintained.
fn paused(fixture: Fixture, order: UpdateOrder) -> Fixture {
    fixture.service(|service| {
        service.update_status =
            Some(UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() });
        service.spec.update_config.order = order;
    })
}

#[test]
fn update_order_determines_whether_tasks_overlap() {
    use UpdateOrder::{StartFirst, StopFirst};
    let old = || slot(1).outdated();
    let new = || slot(1).on(2).made(10);
    let table: [(&str, UpdateOrder, [TaskOf; 2], &[&str]); 6] = [
        ("new runs", StartFirst, [old(), new()], &["1 shutdown"]),
        ("new starts", StartFirst, [old(), new().is(Starting)], &[]),
        ("stop first", StopFirst, [old(), new().is(Starting)], &["1 shutdown"]),
        ("new failed", StartFirst, [old(), new().is(Failed)], &["2 shutdown", "create 1 ready"]),
        ("old failed", StartFirst, [old().is(Failed), new().is(Starting)], &["1 shutdown"]),
        ("both outdated", StartFirst, [old(), old().on(2).is(Starting).made(10)], &[]),
    ];
    for (what, order, tasks, expected) in table {
        let fixture = Fixture::replicated(1, 2).policy(Any, 5, 0, 0);
        // The update order is part of the spec, so it is set before tasks are created.
        let fixture = tasks.into_iter().fold(paused(fixture, order), Fixture::task);
        assert_eq!(fixture.lines(), expected, "{what}");
    }
}

#[test]
fn outdated_task_is_restarted_with_its_own_spec() {
    let fixture = paused(Fixture::replicated(1, 1).policy(Any, 5, 0, 0), UpdateOrder::StopFirst)
        .service(|service| {
            std::sync::Arc::make_mut(&mut service.spec.task).container.image = "new".into()
        })
        .task(slot(1).outdated().is(Failed));
    assert_eq!(fixture.lines(), ["1 shutdown", "create 1 old ready"]);
}
