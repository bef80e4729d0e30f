//! Individual steps of an update. `Fixture::replicated` takes the numbers of replicas and nodes.
//! `old(1)` and `new(1)` are running tasks in slot 1, and tasks are numbered from 1 as added. In
//! `actions`, "2 shutdown" sets the desired state of task 2, "create 1 ready" creates a task in
//! slot 1 with that desired state, and "Updating: …" stores a status. Times are in seconds;
//! `reached` is that of a task's last state, and `plan` also returns that of the next plan.

use std::time::Duration;

use types::TaskState::{Complete, Failed, Pending, Ready, Rejected, Running, Shutdown, Starting};
use types::task::{RestartCondition, TaskCause};
use types::update::UpdateConfig;
use types::update::UpdateOrder::{StartFirst, StopFirst};
use types::{Service, Task};

use super::*;
use crate::Orchestrator;
use crate::fixture::{Fixture, NO_ACTIONS, TaskBuilder, at, slot};

/// A service whose update started at second 10 of the test.
fn updating(replicas: u64, edit: impl FnOnce(&mut UpdateConfig)) -> Fixture {
    Fixture::replicated(replicas, 4).service(|service| {
        edit(&mut service.spec.update_config);
        service.update_status = Some(status_of(UpdateState::Updating));
    })
}

fn status_of(state: UpdateState) -> UpdateStatus {
    UpdateStatus::begin(state, at(10))
}

fn old(number: u64) -> TaskBuilder {
    slot(number).outdated()
}

/// The old task of a slot after it was replaced.
fn replaced(number: u64) -> TaskBuilder {
    old(number).ended(Shutdown).reached(11)
}

/// A task created by the update.
fn new(number: u64) -> TaskBuilder {
    slot(number).created(11)
}

#[test]
fn update_start_is_stored_before_tasks_change() {
    let fixture = Fixture::replicated(2, 2).tasks([old(1), old(2)]);
    assert_eq!(fixture.actions(), ["Updating: update in progress"]);
    let up_to_date = Fixture::replicated(2, 2).tasks([slot(1), slot(2)]);
    assert_eq!(up_to_date.actions(), NO_ACTIONS, "without outdated tasks there is no update");
}

#[test]
fn parallelism_limits_updated_slots() {
    let replace_slot = |key: u64| [format!("{key} shutdown"), format!("create {key} ready")];
    // A parallelism of 0 has no limit.
    for (parallelism, slots) in [(1, 1), (2, 2), (3, 3), (0, 4)] {
        let service = updating(4, |config| config.parallelism = parallelism);
        let fixture = service.tasks((1..=4).map(old)).now(10);
        let expected: Vec<_> = (1..=slots).flat_map(replace_slot).collect();
        assert_eq!(fixture.actions(), expected, "parallelism {parallelism}");
    }
}

#[test]
fn slots_that_are_not_running_are_updated_first() {
    let fixture = updating(3, |_| {}).tasks([old(1), old(2), old(3).unassigned()]);
    assert_eq!(fixture.now(10).actions(), ["3 shutdown", "create 3 running"]);
}

#[test]
fn update_order_determines_which_task_stops() {
    let fixture = |order| updating(1, |config| config.order = order).task(old(1)).now(10);
    assert_eq!(fixture(StopFirst).actions(), ["1 shutdown", "create 1 ready"]);
    assert_eq!(fixture(StartFirst).actions(), ["create 1 running"]);
    // A failed task of an earlier spec version that is not restarted needs no stop.
    let mut spec = types::TaskSpec::default();
    spec.restart_policy.condition = RestartCondition::None;
    let dead = slot(1).version(1).spec(spec).ended(Failed);
    for order in [StopFirst, StartFirst] {
        let fixture = updating(1, |config| config.order = order).task(dead.clone()).now(10);
        assert_eq!(fixture.actions(), ["create 1 running"], "{order:?}");
    }
}

#[test]
fn updated_slot_counts_until_its_task_is_running() {
    let tasks = |state| [replaced(1), new(1).is(state), old(2)];
    for state in [Pending, Ready, Starting] {
        let fixture = updating(2, |_| {}).tasks(tasks(state)).now(12);
        assert_eq!(fixture.actions(), NO_ACTIONS, "{state}");
    }
    let next = ["3 shutdown", "create 2 ready"];
    assert_eq!(updating(2, |_| {}).tasks(tasks(Running)).now(12).actions(), next);
}

#[test]
fn next_slot_waits_for_delay() {
    let fixture = || {
        let service = updating(2, |config| config.delay = Duration::from_secs(5));
        service.tasks([replaced(1), new(1).reached(12), old(2)])
    };
    assert_eq!(fixture().now(16).plan(Orchestrator::default()), (vec![], Some(17)));
    assert_eq!(fixture().now(17).actions(), ["3 shutdown", "create 2 ready"]);
}

#[test]
fn update_completes_after_monitoring() {
    let all_replaced =
        |edit: fn(&mut UpdateConfig)| updating(1, edit).tasks([replaced(1), new(1).reached(12)]);
    let completed = ["Completed: update completed"];
    // The default monitoring period is 5 s. With a longer delay, it is that delay plus 1 s.
    let default = all_replaced(|_| {});
    assert_eq!(default.plan(Orchestrator::default()), (vec![], Some(17)));
    assert_eq!(default.now(17).actions(), completed);
    let slow = || all_replaced(|config| config.delay = Duration::from_secs(7));
    assert_eq!(slow().now(26).actions(), NO_ACTIONS, "7 s delay and 8 s monitoring");
    assert_eq!(slow().now(27).actions(), completed);
    let unmonitored = || all_replaced(|config| config.failure_action = FailureAction::Continue);
    assert_eq!(unmonitored().now(12).actions(), completed, "there is no monitoring");
    let unchanged = updating(1, |_| {}).task(slot(1));
    assert_eq!(unchanged.now(10).actions(), completed, "there were no outdated tasks");
}

#[test]
fn update_does_not_complete_with_outdated_tasks() {
    let service = updating(1, |config| {
        config.order = StartFirst;
        config.failure_action = FailureAction::Continue;
    });
    let fixture = service.tasks([old(1), new(1).ended(Failed), new(1).created(20).is(Starting)]);
    // The update may never end, so its failure is stored at once.
    let actions = fixture.now(30).actions();
    assert!(matches!(&actions[..], [only] if only.contains("outcome: Failed")), "{actions:?}");
}

/// An update of two slots. Its first new task, task 2, has ended in `state` at second `reached`,
/// and already has a running successor.
fn failing(state: TaskState, reached: u64, edit: impl FnOnce(&mut UpdateConfig)) -> Fixture {
    let tasks =
        [replaced(1), new(1).ended(state).reached(reached), new(1).created(reached), old(2)];
    updating(2, edit).tasks(tasks).now(reached)
}

/// The status after the failure of task 2.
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
fn only_the_cause_of_a_task_excuses_its_failure() {
    let actions = |cause: TaskCause| {
        let mut fixture = failing(Failed, 12, |_| {});
        let task = Fixture::task_id(2);
        let status = types::TaskStatus {
            err: cause.error("No such container: db: the container was lost"),
            cause: Some(cause),
            ..fixture.state.task(task).unwrap().status.clone()
        };
        fixture.apply(at(12), vec![store::Action::TaskStatus { task, status }]);
        fixture.actions()
    };
    assert_eq!(actions(TaskCause::Unhealthy), [PAUSED]);
    assert_ne!(actions(TaskCause::Lost), [PAUSED]);
}

#[test]
fn unhealthy_member_fails_the_update_and_keeps_running() {
    for state in [TaskState::Starting, TaskState::Running] {
        let mut fixture =
            updating(2, |_| {}).tasks([replaced(1), new(1).is(state), old(2)]).now(12);
        let task = Fixture::task_id(2);
        let container = types::task::ContainerStatus { is_unhealthy: true, ..Default::default() };
        let status = types::TaskStatus {
            container_status: Some(container),
            ..fixture.state.task(task).unwrap().status.clone()
        };
        fixture.apply(at(12), vec![store::Action::TaskStatus { task, status }]);
        assert_eq!(fixture.actions(), [PAUSED], "{state}");
    }
}

#[test]
fn completed_task_is_no_failure_if_it_is_not_restarted() {
    let fixture = |condition| {
        let service = updating(2, |_| {}).restart_condition(condition).restart_delay_secs(0);
        let tasks = [replaced(1), new(1).ended(Complete).reached(12), old(2)];
        service.tasks(tasks).now(12)
    };
    for condition in [RestartCondition::None, RestartCondition::OnFailure] {
        let actions = fixture(condition).actions();
        assert_eq!(actions[0], "3 shutdown", "{condition:?}: the update continues");
    }
}

#[test]
fn failure_ratio_is_respected() {
    let with_limit = |ratio| failing(Failed, 12, |config| config.max_failure_ratio = ratio);
    assert_eq!(with_limit(0.4).actions(), [PAUSED], "one of two tasks failed");
    assert_ne!(with_limit(0.5).actions(), [PAUSED]);
    let continuing = failing(Failed, 12, |config| config.failure_action = FailureAction::Continue);
    assert_ne!(continuing.actions(), [PAUSED]);
}

/// The update statuses that a leader plans after it saw task 2 start to run and then fail.
fn statuses_after_failure(ran_at: u64, ended: u64) -> Vec<String> {
    let fixture = failing(Failed, ended, |_| {});
    let mut planner = Orchestrator::default();
    store::Planner::resync(&mut planner, &fixture.state);
    let failed = Task::clone(fixture.state.task(Fixture::task_id(2)).unwrap());
    let mut starting = failed.clone();
    starting.status.state = Starting;
    let mut running = failed.clone();
    running.status.state = Running;
    running.status.applied_at = at(ran_at);
    for (before, after) in [(starting, running.clone()), (running, failed)] {
        let change = store::Change { old: Some(before.into()), new: Some(after.into()) };
        store::Planner::observe(&mut planner, &change);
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
    assert_eq!(statuses_after_failure(12, 18), NO_ACTIONS);
}

#[test]
fn failure_action_rollback_restores_previous_spec() {
    let service_after_failure = |edit: fn(&mut Service)| {
        let failed = failing(Failed, 12, |config| config.failure_action = FailureAction::Rollback);
        // The edit must not change the spec, because that would start another update.
        let fixture = failed.service(edit);
        let mut planner = Orchestrator::default();
        store::Planner::resync(&mut planner, &fixture.state);
        let plan = fixture.plan_with(&mut planner).transactions;
        let [store::Action::Update(store::Object::Service(service))] = plan[0].as_slice() else {
            panic!("the service is changed: {plan:?}");
        };
        Service::clone(service)
    };
    let service = service_after_failure(|service| {
        let mut previous = service.spec.clone();
        previous.labels.insert("was".into(), "before".into());
        service.previous_spec = Some(previous);
        service.deployment = Some(service.present_deployment());
    });
    assert!(service.spec.labels.contains_key("was"), "its spec is the previous one");
    assert_eq!(service.previous_spec, None);
    assert!(service.present_deployment().is_automatic);
    let status = service.update_status.as_ref().unwrap();
    assert_eq!((status.state, status.started_at), (UpdateState::RollbackStarted, at(12)));
    assert!(status.message.starts_with("update rolled back due to failure"), "{status:?}");

    let status = service_after_failure(|_| {}).update_status.unwrap();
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
        let tasks = [replaced(1), new(1).ended(Failed).reached(12), new(1).created(12), old(2)];
        let lines = fixture.tasks(tasks).now(12).actions();
        assert!(lines[0].starts_with("RollbackPaused: rollback paused due to"), "{lines:?}");
        assert_eq!(lines.len(), 1);
    }
}

#[test]
fn paused_update_changes_nothing() {
    for state in [UpdateState::Paused, UpdateState::RollbackPaused] {
        let fixture = Fixture::replicated(2, 2)
            .service(|service| service.update_status = Some(status_of(state)))
            .tasks([replaced(1), new(1), old(2)])
            .now(30);
        assert_eq!(fixture.plan(Orchestrator::default()), (vec![], None), "{state:?}");
    }
}

#[test]
fn task_runs_until_a_node_suits_its_successor() {
    use store::Planner as _;
    let constrained = updating(1, |_| {}).task(old(1)).service(|service| {
        let placement = &mut std::sync::Arc::make_mut(&mut service.spec.task).placement;
        placement.constraints.push("node.labels.db==1".into());
    });
    let mut fixture = constrained.now(10);
    let message = "Updating: update in progress; waiting for the successor of web.1: no suitable \
                   node (scheduling constraints not satisfied on 4 nodes)";
    assert_eq!(fixture.actions(), [message]);

    let mut orchestrator = Orchestrator::default();
    orchestrator.resync(&fixture.state);
    fixture.plan_with(&mut orchestrator);
    let mut node = types::Node::clone(fixture.state.nodes().last().unwrap());
    node.spec.labels.insert("db".into(), "1".into());
    for change in fixture.apply(at(10), vec![Action::Update(node.into())]) {
        orchestrator.observe(&change);
    }
    assert!(!fixture.plan_with(&mut orchestrator).transactions.is_empty(), "the label wakes it");
    assert_eq!(fixture.actions(), ["1 shutdown", "create 1 ready"]);
}

#[test]
fn status_message_names_waiting_task() {
    let mut fixture = updating(1, |_| {}).tasks([replaced(1), new(1).unassigned()]).now(12);
    assert_eq!(fixture.actions(), NO_ACTIONS);
    let task = fixture.state.task(Fixture::task_id(2)).unwrap().clone();
    let status = types::TaskStatus { err: "no suitable node".into(), ..task.status.clone() };
    fixture.apply(at(12), vec![store::Action::TaskStatus { task: task.id, status }]);
    let message = "Updating: update in progress; waiting for web.1: no suitable node";
    assert_eq!(fixture.actions(), [message]);
}

#[test]
fn resumed_update_continues_when_its_failed_slot_has_been_monitored() {
    // Task 2 failed before the update was resumed. Task 3 is monitored from second 6 to 11.
    let tasks =
        [replaced(1), slot(1).created(5).ended(Failed).reached(6), slot(1).created(6), old(2)];
    let fixture = updating(2, |_| {}).tasks(tasks).now(10);
    assert_eq!(fixture.actions(), NO_ACTIONS);
    assert_eq!(fixture.now(11).actions(), ["4 shutdown", "create 2 ready"]);
}

#[test]
fn change_to_stop_first_stops_old_tasks_with_its_parallelism() {
    let starting = |number| [old(number), new(number).is(Starting)];
    let tasks = [starting(1), starting(2)].into_iter().flatten();
    let fixture = updating(2, |config| config.order = StopFirst).tasks(tasks);
    assert_eq!(fixture.now(12).actions(), ["1 shutdown"]);
}

#[test]
fn update_without_old_tasks_waits_for_its_first_task() {
    // With a previous spec, the current one is not known to work yet.
    let unproven = updating(1, |_| {}).service(|service| {
        service.previous_spec = Some(service.spec.clone());
    });
    let mut fixture = unproven.task(new(1).unassigned()).now(30);
    let task = Fixture::task_id(1);
    let status = types::TaskStatus {
        err: "volume data is in use".into(),
        ..fixture.state.task(task).unwrap().status.clone()
    };
    fixture.apply(at(30), vec![store::Action::TaskStatus { task, status }]);
    assert_eq!(fixture.actions(), NO_ACTIONS, "the update does not complete");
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
    let paused = fixture.service(|service| {
        service.spec.endpoint.ports = vec![types::network::PublishedPort::default()];
        service.previous_spec = Some(service.spec.clone());
        service.update_status = Some(status_of(UpdateState::Paused));
    });
    // Spec version 1 predates the port, so both tasks lack ingress. One is replaced at a time.
    let fixture = paused.tasks([slot(1).version(1), slot(2).version(1)]).now(30);
    assert_eq!(fixture.actions(), ["1 shutdown", "create 1 ready"]);
}
