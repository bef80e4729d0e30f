//! Plans for a single slot. `Fixture::replicated` takes the numbers of replicas and nodes; node 9
//! does not exist. `slot(1)` is a running task in slot 1 on node 1. `on`, `is` and `desired` change
//! its node and states, `created` and `reached` its times in seconds, and `outdated` gives it the
//! image "old". Tasks are numbered from 1 as they are added. "2 shutdown" sets the desired state of
//! task 2; "create 1 ready" creates a task in slot 1 that must wait, as for a restart delay.

use store::{Object, Planner as _};
use types::TaskSpec;
use types::task::{RestartCondition, TaskCause};
use types::update::{UpdateOrder, UpdateState, UpdateStatus};

use super::*;
use crate::fixture::{Fixture, NO_ACTIONS, TaskBuilder, slot};

use TaskState::{Failed, Orphaned, Preparing, Ready, Rejected, Shutdown, Starting};

/// A service with one replica, three nodes and a restart delay of 5 s.
fn one_slot(tasks: impl IntoIterator<Item = TaskBuilder>) -> Fixture {
    Fixture::replicated(1, 3).restart_delay_secs(5).tasks(tasks)
}

/// The planned actions, and the second of the next plan.
fn plan(fixture: &Fixture) -> (Vec<String>, Option<u64>) {
    fixture.plan(crate::Orchestrator::default())
}

#[test]
fn failed_and_lost_tasks_are_replaced() {
    let no_restarts = || Fixture::replicated(1, 1).restart_condition(RestartCondition::None);
    let table: [(&str, Fixture, &[&str]); 10] = [
        ("runs", one_slot([slot(1)]), &[]),
        ("is being prepared", one_slot([slot(1).is(Preparing)]), &[]),
        ("failed", one_slot([slot(1).is(Failed)]), &["1 shutdown", "create 1 ready"]),
        (
            "failed, no delay",
            Fixture::replicated(1, 1).restart_delay_secs(0).task(slot(1).is(Failed)),
            &["1 shutdown", "create 1 running"],
        ),
        ("failed, policy none", no_restarts().task(slot(1).is(Failed)), &["1 shutdown"]),
        (
            "drained, policy none",
            no_restarts().task(slot(1)).drained(1),
            &["1 shutdown", "create 1 ready"],
        ),
        ("node is down", one_slot([slot(1)]).down(1), &["1 shutdown", "create 1 running"]),
        ("node was removed", one_slot([slot(1).on(9)]), &["1 shutdown", "create 1 running"]),
        ("orphaned", one_slot([slot(1).on(9).is(Orphaned)]), &["1 shutdown", "create 1 running"]),
        (
            "failed before its node went down",
            one_slot([slot(1).is(Failed)]).down(1),
            &["1 shutdown", "create 1 ready"],
        ),
    ];
    for (case, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}

#[test]
fn delayed_task_starts_after_delay() {
    let restarted = || {
        one_slot([slot(1).ended(Failed).reached(10), slot(1).is(Ready).desired(Ready).created(10)])
    };
    assert_eq!(plan(&restarted().now(10)), (vec![], Some(15)));
    assert_eq!(plan(&restarted().now(14)), (vec![], Some(15)));
    assert_eq!(plan(&restarted().now(15)), (vec!["2 running".to_owned()], None));
}

#[test]
fn rescheduled_task_waits_for_predecessor() {
    let moved = |old: TaskBuilder| {
        one_slot([old.desired(Shutdown), slot(1).on(2).is(Ready).desired(Ready).created(10)])
    };
    let started = (vec!["2 running".to_owned()], None);
    assert_eq!(plan(&moved(slot(1)).now(10)), (vec![], Some(70)), "it waits for at most a minute");
    assert_eq!(plan(&moved(slot(1)).now(69)), (vec![], Some(70)));
    assert_eq!(plan(&moved(slot(1)).now(70)), started);
    assert_eq!(plan(&moved(slot(1).is(Shutdown).reached(11)).now(11)), started);
    assert_eq!(plan(&moved(slot(1)).now(11).down(1)), started);
    assert_eq!(plan(&moved(slot(1).on(9)).now(11)), started, "its node was removed");
    assert_eq!(plan(&moved(slot(1).unassigned()).now(11)), started, "it was never assigned");
}

#[test]
fn predecessor_timeout_starts_after_delay() {
    // The restart delay starts at second 10. Then task 3 waits for 60 s for task 1 to stop.
    for delay in [0, 5, 120] {
        let deadline = 10 + delay + 60;
        let fixture = Fixture::replicated(1, 2)
            .restart_delay_secs(delay)
            .task(slot(1).desired(Shutdown))
            .task(slot(1).ended(Failed).created(5).reached(10))
            .task(slot(1).on(2).is(Ready).desired(Ready).created(10));
        let early = fixture.now(deadline - 1);
        assert_eq!(early.actions(), NO_ACTIONS, "delay {delay}");
        assert_eq!(early.now(deadline).actions(), ["3 running"], "delay {delay}");
    }
}

#[test]
fn replacement_waits_for_the_grace_period_of_its_predecessor() {
    let mut spec = TaskSpec::default();
    spec.container.stop_grace_period = Some(Duration::from_secs(300));
    spec.container.stop_delay = Some(Duration::from_secs(20));
    let fixture = one_slot([
        slot(1).spec(spec).desired(Shutdown),
        slot(1).on(2).is(Ready).desired(Ready).created(10),
    ]);
    // The wait ends after the stop delay, the grace period and 15 s for killing the container.
    let early = fixture.now(10 + 20 + 300);
    assert_eq!(early.actions(), NO_ACTIONS);
    assert_eq!(early.now(10 + 20 + 300 + 15).actions(), ["2 running"]);
}

#[test]
fn failure_during_delay_does_not_shorten_next_delay() {
    let fixture = one_slot([
        slot(1).ended(Rejected).reached(10),
        slot(1).is(Rejected).desired(Ready).created(10).reached(11),
    ]);
    let early = fixture.now(11);
    assert_eq!(plan(&early), (vec![], Some(15)));
    assert_eq!(early.now(15).actions(), ["2 shutdown", "create 1 ready"]);
}

#[test]
fn duplicate_tasks_are_reduced_to_the_best_one() {
    let table: [(&str, Fixture, &[&str]); 4] = [
        ("the running task", one_slot([slot(1).is(Preparing), slot(1).on(2)]), &["1 shutdown"]),
        (
            "the older task: the later one was only a stand-in, and leaves no history",
            one_slot([slot(1), slot(1).on(2).created(1)]),
            &["2 remove"],
        ),
        (
            "the task on an active node",
            one_slot([slot(1), slot(1).on(2).is(Preparing)]).drained(1),
            &["1 shutdown"],
        ),
        (
            "both failed: one replacement",
            one_slot([slot(1).is(Failed), slot(1).is(Failed).created(1)]),
            &["1 shutdown", "2 shutdown", "create 1 ready"],
        ),
    ];
    for (case, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}

/// Pauses an update, so that failed tasks are restarted, but outdated ones are not updated.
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
    let new = || slot(1).on(2).created(10);
    let table: [(&str, UpdateOrder, [TaskBuilder; 2], &[&str]); 6] = [
        ("new runs", StartFirst, [old(), new()], &["1 shutdown"]),
        ("new starts", StartFirst, [old(), new().is(Starting)], &[]),
        ("stop first", StopFirst, [old(), new().is(Starting)], &["1 shutdown"]),
        ("new failed", StartFirst, [old(), new().is(Failed)], &["2 shutdown", "create 1 ready"]),
        ("old failed", StartFirst, [old().is(Failed), new().is(Starting)], &["1 shutdown"]),
        ("both outdated", StartFirst, [old(), old().on(2).is(Starting).created(10)], &[]),
    ];
    for (case, order, tasks, expected) in table {
        let service = Fixture::replicated(1, 2).restart_delay_secs(5);
        // The update order is part of the spec, so it is set before tasks are created.
        let fixture = paused(service, order).tasks(tasks);
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}

#[test]
fn outdated_task_is_restarted_with_its_own_spec() {
    let fixture = paused(Fixture::replicated(1, 1).restart_delay_secs(5), UpdateOrder::StopFirst)
        .service(|service| {
            std::sync::Arc::make_mut(&mut service.spec.task).container.image = "new".into()
        })
        .task(slot(1).outdated().is(Failed));
    assert_eq!(fixture.actions(), ["1 shutdown", "create 1 old ready"], "the image is \"old\"");
}

#[test]
fn task_starts_on_its_node_again_after_a_reboot() {
    for (cause, availability, expected) in [
        (Some(TaskCause::Lost), Availability::Active, Some(NodeId::from_number(2))),
        (Some(TaskCause::Lost), Availability::Pause, None),
        (None, Availability::Active, None),
    ] {
        let mut fixture =
            one_slot([slot(1).on(2)]).node(2, |node| node.spec.availability = availability);
        let status = types::TaskStatus { state: Failed, cause, ..Default::default() };
        fixture.apply(fixture.now, vec![Action::TaskStatus { task: Fixture::task_id(1), status }]);
        let mut orchestrator = crate::Orchestrator::default();
        orchestrator.resync(&fixture.state);
        let actions = fixture.plan_with(&mut orchestrator).transactions.concat();
        let [_, Action::Create(Object::Task(new))] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(new.node_id, expected, "{cause:?} {availability}");
    }
}
