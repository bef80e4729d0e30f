//! Individual steps of an update. `old(1)` and `new(1)` are running tasks in slot 1. Tasks are
//! numbered from 1 as they are added. "2 shutdown" sets the desired state of task 2; "create 1
//! ready" creates a READY task in slot 1. Times are in seconds, `reached` is the time of a task's
//! last state, and `plan` also returns the time of the next plan.

use std::time::Duration;

use types::TaskState::{Complete, Failed, Pending, Ready, Rejected, Running, Shutdown, Starting};
use types::task::RestartCondition;
use types::update::UpdateConfig;
use types::update::UpdateOrder::{StartFirst, StopFirst};
use types::{Service, Task};

use super::*;
use crate::Orchestrator;
use crate::fixture::{Fixture, TaskBuilder, at, slot};

/// A service whose update started at second 10 of the test.
fn updating(replicas: u64, edit: impl FnOnce(&mut UpdateConfig)) -> Fixture {
    Fixture::replicated(replicas, 4).service(|service| {
        edit(&mut service.spec.update_config);
        service.update_status = Some(status_of(UpdateState::Updating));
    })
}

fn status_of(state: UpdateState) -> UpdateStatus {
    let message = "update in progress".to_owned();
    UpdateStatus { state, started_at: at(10), completed_at: Timestamp::default(), message }
}

fn old(number: u64) -> TaskBuilder {
    slot(number).outdated()
}

/// The old task of a slot after it was replaced.
fn replaced(number: u64) -> TaskBuilder {
    old(number).is(Shutdown).desired(Shutdown).reached(11)
}

/// A task created by the update.
fn new(number: u64) -> TaskBuilder {
    slot(number).created(11)
}

fn with(fixture: Fixture, tasks: impl IntoIterator<Item = TaskBuilder>) -> Fixture {
    tasks.into_iter().fold(fixture, Fixture::task)
}

#[test]
fn update_start_is_stored_before_tasks_change() {
    let fixture = with(Fixture::replicated(2, 2), [old(1), old(2)]);
    assert_eq!(fixture.actions(), ["Updating: update in progress"]);
    let clean = with(Fixture::replicated(2, 2), [slot(1), slot(2)]);
    assert_eq!(clean.actions(), [""; 0], "without outdated tasks there is no update");
}

#[test]
fn parallelism_limits_updated_slots() {
    // A parallelism of 0 has no limit.
    let stop = |n: u64| [format!("{n} shutdown"), format!("create {n} ready")];
    for (parallelism, slots) in [(1, 1), (2, 2), (3, 3), (0, 4)] {
        let fixture = updating(4, |config| config.parallelism = parallelism);
        let fixture = with(fixture, (1..=4).map(old)).now(10);
        let expected: Vec<_> = (1..=slots).flat_map(stop).collect();
        assert_eq!(fixture.actions(), expected, "parallelism {parallelism}");
    }
}

#[test]
fn slots_that_are_not_running_are_updated_first() {
    let fixture = with(updating(3, |_| {}), [old(1), old(2), old(3).unassigned()]);
    assert_eq!(fixture.now(10).actions(), ["3 shutdown", "create 3 running"]);
}

#[test]
fn update_order_determines_which_task_stops() {
    let fixture = |order| updating(1, |config| config.order = order).task(old(1)).now(10);
    assert_eq!(fixture(StopFirst).actions(), ["1 shutdown", "create 1 ready"]);
    assert_eq!(fixture(StartFirst).actions(), ["create 1 running"]);
    // A completed slot has no task to stop.
    let mut spec = types::TaskSpec::default();
    spec.restart_policy.condition = RestartCondition::None;
    let dead = slot(1).version(1).spec(spec).is(Failed).desired(Shutdown);
    for order in [StopFirst, StartFirst] {
        let fixture = updating(1, |config| config.order = order).task(dead.clone()).now(10);
        assert_eq!(fixture.actions(), ["create 1 running"], "{order:?}");
    }
}

#[test]
fn updated_slot_counts_until_its_task_is_running() {
    let tasks = |state| [replaced(1), new(1).is(state), old(2)];
    for state in [Pending, Ready, Starting] {
        let fixture = with(updating(2, |_| {}), tasks(state)).now(12);
        assert_eq!(fixture.actions(), [""; 0], "{state}");
    }
    let next = ["3 shutdown", "create 2 ready"];
    assert_eq!(with(updating(2, |_| {}), tasks(Running)).now(12).actions(), next);
}

#[test]
fn next_slot_waits_for_delay() {
    let fixture = || {
        let service = updating(2, |config| config.delay = Duration::from_secs(5));
        with(service, [replaced(1), new(1).reached(12), old(2)])
    };
    assert_eq!(fixture().now(16).plan(Orchestrator::default()), (vec![], Some(17)));
    assert_eq!(fixture().now(17).actions(), ["3 shutdown", "create 2 ready"]);
}

#[test]
fn update_completes_after_monitoring() {
    let done =
        |edit: fn(&mut UpdateConfig)| with(updating(1, edit), [replaced(1), new(1).reached(12)]);
    let completed = ["Completed: update completed"];
    let default = done(|_| {});
    assert_eq!(default.plan(Orchestrator::default()), (vec![], Some(17)));
    assert_eq!(default.now(17).actions(), completed);
    let slow = || done(|config| config.delay = Duration::from_secs(7));
    assert_eq!(slow().now(26).actions(), [""; 0], "7 s delay and 8 s monitoring");
    assert_eq!(slow().now(27).actions(), completed);
    let unmonitored = || done(|config| config.failure_action = FailureAction::Continue);
    assert_eq!(unmonitored().now(12).actions(), completed, "there is no monitoring");
    let empty = updating(1, |_| {}).task(slot(1));
    assert_eq!(empty.now(10).actions(), completed, "there were no outdated tasks");
}

#[test]
fn update_does_not_complete_with_outdated_tasks() {
    let service = updating(1, |config| {
        config.order = StartFirst;
        config.failure_action = FailureAction::Continue;
    });
    let fixture = with(
        service,
        [old(1), new(1).is(Failed).desired(Shutdown), new(1).created(20).is(Starting)],
    );
    assert_eq!(fixture.now(30).actions(), [""; 0]);
}

/// An update of two slots. Its first new task, task 2, has ended in `state` at second `reached`,
/// and already has a running successor.
fn failing(state: TaskState, reached: u64, edit: impl FnOnce(&mut UpdateConfig)) -> Fixture {
    let tasks = [
        replaced(1),
        new(1).is(state).reached(reached).desired(Shutdown),
        new(1).created(reached),
        old(2),
    ];
    with(updating(2, edit), tasks).now(reached)
}

const PAUSED: &str =
    "Paused: update paused due to failure or early termination of task 0000000000000000000000002";

#[test]
fn failed_task_pauses_update() {
    for state in [Failed, Rejected, Complete] {
        assert_eq!(failing(state, 12, |_| {}).actions(), [PAUSED], "{state}");
    }
    // A task that was stopped has not failed, for example on a drained node.
    assert_eq!(failing(Shutdown, 12, |_| {}).actions()[0], "4 shutdown", "slot 2 is updated next");
}

#[test]
fn completed_task_is_a_failure_only_with_condition_any() {
    let fixture = |condition| {
        let service = updating(2, |_| {}).restart_condition(condition).restart_delay_secs(0);
        let tasks = [replaced(1), new(1).is(Complete).reached(12).desired(Shutdown), old(2)];
        with(service, tasks).now(12)
    };
    for condition in [RestartCondition::None, RestartCondition::OnFailure] {
        let actions = fixture(condition).actions();
        assert_eq!(actions[0], "3 shutdown", "{condition:?}: the update continues");
    }
}

#[test]
fn failure_ratio_is_respected() {
    let ratio = |ratio| failing(Failed, 12, |config| config.max_failure_ratio = ratio).actions();
    assert_eq!(ratio(0.4), [PAUSED], "one of two tasks failed");
    assert_ne!(ratio(0.5), [PAUSED]);
    let continuing = failing(Failed, 12, |config| config.failure_action = FailureAction::Continue);
    assert_ne!(continuing.actions(), [PAUSED]);
}

/// The update statuses that a leader plans after it saw task 2 start to run and then fail.
fn statuses_after_failure(ran_at: u64, ended: u64) -> Vec<String> {
    let fixture = failing(Failed, ended, |_| {});
    let mut planner = Orchestrator::default();
    store::Planner::resync(&mut planner, &fixture.state);
    let id = Fixture::task_id(2);
    let after = fixture.state.task(id).unwrap().clone();
    let mut before = Task::clone(&after);
    before.status.state = Starting;
    let mut runs = before.clone();
    runs.status = types::TaskStatus { state: Running, applied_at: at(ran_at), ..runs.status };
    for (old, new) in [(before, runs.clone()), (runs, Task::clone(&after))] {
        let old = Some(old.into());
        let new = Some(new.into());
        store::Planner::observe(&mut planner, &store::Change { old, new });
    }
    let plan = fixture.plan_with(&mut planner);
    let statuses = plan.transactions.into_iter().flatten().filter_map(|action| match action {
        store::Action::Update(store::Object::Service(service)) => service.update_status.clone(),
        _ => None,
    });
    statuses.map(|status| format!("{:?}: {}", status.state, status.message)).collect()
}

#[test]
fn only_failures_during_monitoring_count() {
    // The default monitoring period is 5 s.
    assert_eq!(statuses_after_failure(12, 17), [PAUSED]);
    assert_eq!(statuses_after_failure(12, 18), [""; 0]);
}

#[test]
fn failure_action_rollback_restores_previous_spec() {
    let plan_rollback = |edit: fn(&mut Service)| {
        let fixture = failing(Failed, 12, |config| config.failure_action = FailureAction::Rollback);
        let mut planner = Orchestrator::default();
        // The edit must not change the spec, because that would start another update.
        let fixture = fixture.service(edit);
        store::Planner::resync(&mut planner, &fixture.state);
        fixture.plan_with(&mut planner).transactions
    };
    let plan = plan_rollback(|service| {
        let mut previous = service.spec.clone();
        previous.labels.insert("was".into(), "before".into());
        service.previous_spec = Some(previous);
        service.deployment = Some(service.present_deployment());
    });
    let [store::Action::Update(store::Object::Service(service))] = plan[0].as_slice() else {
        panic!("the service is changed: {plan:?}");
    };
    assert!(service.spec.labels.contains_key("was"), "its spec is the previous one");
    assert_eq!(service.previous_spec, None);
    assert!(service.present_deployment().is_automatic);
    let status = service.update_status.as_ref().unwrap();
    assert_eq!((status.state, status.started_at), (UpdateState::RollbackStarted, at(12)));
    assert!(status.message.starts_with("update rolled back due to failure"), "{status:?}");

    let plan = plan_rollback(|_| {});
    let [store::Action::Update(store::Object::Service(service))] = plan[0].as_slice() else {
        panic!("the service is changed: {plan:?}");
    };
    let status = service.update_status.as_ref().unwrap();
    assert_eq!(status.state, UpdateState::Paused);
    assert!(status.message.ends_with("there is no previous spec to roll back to"), "{status:?}");
}

#[test]
fn failed_rollback_is_paused() {
    for action in [FailureAction::Pause, FailureAction::Rollback] {
        let fixture = Fixture::replicated(2, 2).service(|service| {
            service.spec.rollback_config.failure_action = action;
            service.previous_spec = Some(service.spec.clone());
            service.update_status = Some(status_of(UpdateState::RollbackStarted));
        });
        let tasks = [
            replaced(1),
            new(1).is(Failed).reached(12).desired(Shutdown),
            new(1).created(12),
            old(2),
        ];
        let lines = with(fixture, tasks).now(12).actions();
        assert!(lines[0].starts_with("RollbackPaused: rollback paused due to"), "{lines:?}");
        assert_eq!(lines.len(), 1);
    }
}

#[test]
fn paused_update_changes_nothing() {
    for state in [UpdateState::Paused, UpdateState::RollbackPaused] {
        let fixture = Fixture::replicated(2, 2)
            .service(|service| service.update_status = Some(status_of(state)));
        let fixture = with(fixture, [replaced(1), new(1), old(2)]).now(30);
        assert_eq!(fixture.plan(Orchestrator::default()), (vec![], None), "{state:?}");
    }
}

#[test]
fn status_message_names_waiting_task() {
    let mut fixture = with(updating(1, |_| {}), [replaced(1), new(1).unassigned()]).now(12);
    assert_eq!(fixture.actions(), [""; 0]);
    let task = fixture.state.task(Fixture::task_id(2)).unwrap().clone();
    let status = types::TaskStatus { err: "no suitable node".into(), ..task.status.clone() };
    fixture.apply(at(12), vec![store::Action::TaskStatus { task: task.id, status }]);
    let message = "Updating: update in progress; waiting for web.1: no suitable node";
    assert_eq!(fixture.actions(), [message]);
}

#[test]
fn resumed_update_continues_when_its_failed_slot_has_been_monitored() {
    let fixture = updating(2, |_| {});
    // Task 2 failed before the update was resumed. Task 3 is monitored from second 6 to 11.
    let tasks = [
        replaced(1),
        slot(1).created(5).is(Failed).reached(6).desired(Shutdown),
        slot(1).created(6),
        old(2),
    ];
    let fixture = with(fixture, tasks).now(10);
    assert_eq!(fixture.actions(), [""; 0]);
    assert_eq!(fixture.now(11).actions(), ["4 shutdown", "create 2 ready"]);
}

#[test]
fn change_to_stop_first_stops_old_tasks_with_its_parallelism() {
    let starting = |number| [old(number), new(number).is(Starting)];
    let tasks = [starting(1), starting(2)].into_iter().flatten();
    let fixture = with(updating(2, |config| config.order = StopFirst), tasks);
    assert_eq!(fixture.now(12).actions(), ["1 shutdown"]);
}

#[test]
fn update_of_empty_slots_waits_for_its_first_task() {
    let fixture = updating(1, |_| {}).service(|service| {
        service.previous_spec = Some(service.spec.clone());
    });
    let mut fixture = with(fixture, [new(1).unassigned()]).now(30);
    let task = Fixture::task_id(1);
    let status = types::TaskStatus {
        err: "volume data is in use".into(),
        ..fixture.state.task(task).unwrap().status.clone()
    };
    fixture.apply(at(30), vec![store::Action::TaskStatus { task, status }]);
    assert_eq!(fixture.actions(), [""; 0], "the update does not complete");
}

#[test]
fn first_published_port_reaches_the_tasks_of_a_paused_deployment() {
    let ingress = types::Network {
        id: types::NetworkId::from_number(1),
        meta: types::Meta::default(),
        spec: types::NetworkSpec { ingress: true, ..types::NetworkSpec::default() },
        subnets: vec![],
    };
    let mut fixture = Fixture::replicated(2, 2);
    fixture.apply(at(0), vec![store::Action::Create(ingress.into())]);
    let fixture = fixture.service(|service| {
        service.spec.endpoint.ports = vec![types::network::PublishedPort::default()];
        service.previous_spec = Some(service.spec.clone());
        service.update_status = Some(status_of(UpdateState::Paused));
    });
    // Both tasks predate the port, so they lack the ingress network. One is replaced at a time.
    let fixture = with(fixture, [slot(1).version(1), slot(2).version(1)]).now(30);
    assert_eq!(fixture.actions(), ["1 shutdown", "create 1 ready"]);
}
