//! Which changes *mark* work as due, and the resulting plans. `Fixture::replicated` takes the
//! numbers of replicas and nodes. `slot(1)` is a running task; tasks are numbered from 1 as added.

use std::sync::Arc;

use types::TaskState::{Assigned, Failed, Pending, Preparing, Remove, Running, Shutdown};

use super::*;
use crate::fixture::{Fixture, SERVICE, slot};

fn resynced(fixture: &Fixture) -> Orchestrator {
    let mut planner = Orchestrator::default();
    planner.resync(&fixture.state);
    planner
}

/// A planner that has processed the fixture and has nothing to do.
fn settled(fixture: &Fixture) -> Orchestrator {
    let mut planner = resynced(fixture);
    let plan = fixture.plan_with(&mut planner);
    assert_eq!(plan.transactions, Vec::<Vec<Action>>::new());
    planner
}

fn state_change(task: &Task, state: TaskState) -> Change {
    let mut new = task.clone();
    new.status.state = state;
    Change { old: Some(task.clone().into()), new: Some(new.into()) }
}

#[test]
fn only_relevant_task_changes_trigger_planning() {
    let fixture = Fixture::replicated(1, 1).task(slot(1));
    let mut task = Task::clone(fixture.state.task(Fixture::task_id(1)).unwrap());
    let mut planner = settled(&fixture);
    task.status.state = Pending;
    for state in [Assigned, Preparing, Running] {
        planner.observe(&state_change(&task, state));
        assert!(planner.queue.has_no_marks(), "{state}");
        task.status.state = state;
    }
    planner.observe(&state_change(&task, Failed));
    assert!(!planner.queue.has_no_marks());
}

#[test]
fn tasks_of_removed_service_are_removed() {
    let mut fixture =
        Fixture::replicated(2, 1).task(slot(1)).task(slot(2)).task(slot(3).desired(Remove));
    let mut planner = resynced(&fixture);
    let removal = Action::Remove { id: store::ObjectId::Service(SERVICE), version: None };
    let now = fixture.now;
    for change in fixture.apply(now, vec![removal]) {
        planner.observe(&change);
    }
    let actions: Vec<_> = fixture.plan_with(&mut planner).transactions.concat();
    assert_eq!(actions.len(), 2);
    // `actions` uses a new planner, like a new leader. Task 3 is already being removed.
    assert_eq!(fixture.actions(), ["1 remove", "2 remove"]);
}

#[test]
fn node_changes_affect_services_with_tasks_on_it() {
    let fixture = Fixture::replicated(1, 2).task(slot(1).on(1));
    let mut planner = settled(&fixture);
    let goes_down = |number| {
        let old = fixture.state.node(NodeId::from_number(number)).unwrap().clone();
        let mut new = Node::clone(&old);
        new.status.state = types::node::NodeState::Down;
        Change { old: Some(old.into()), new: Some(new.into()) }
    };
    // Node 2 has no task, and node 1 has one.
    planner.observe(&goes_down(2));
    fixture.plan_with(&mut planner);
    assert!(planner.queue.has_no_marks());
    assert!(planner.changed_nodes.is_empty());
    planner.observe(&goes_down(1));
    let fixture = fixture.down(1);
    let actions = fixture.plan_with(&mut planner).transactions.concat();
    assert_eq!(actions.len(), 2, "the task is stopped, and another one is created");
}

#[test]
fn update_status_has_its_own_transaction() {
    // A user who changes the service at this moment must not cancel the changes of tasks.
    let fixture = Fixture::replicated(2, 1).task(slot(1).outdated().desired(Running));
    let plan = fixture.plan_with(&mut resynced(&fixture));
    let [update_status, new_task] = plan.transactions.as_slice() else { panic!("{plan:?}") };
    assert!(matches!(update_status.as_slice(), [Action::Update(_)]));
    assert!(matches!(new_task.as_slice(), [Action::Create(_)]));
}

#[test]
fn planning_is_idempotent() {
    let fixture = Fixture::replicated(1, 1).task(slot(1)).task(slot(2).desired(Shutdown));
    let mut planner = resynced(&fixture);
    assert_eq!(fixture.plan_with(&mut planner).transactions.concat().len(), 1, "slot 2 is surplus");
    assert_eq!(fixture.plan_with(&mut planner).transactions.len(), 0, "nothing changed since");
}

#[test]
fn tasks_store_the_service_labels_that_placeholders_need() {
    for (variable, label_count) in [("A={{.Service.Labels.tier}}", 1), ("A={{.Service.Name}}", 0)] {
        let fixture = Fixture::replicated(1, 1).service(|service| {
            service.spec.labels.insert("tier".into(), "db".into());
            Arc::make_mut(&mut service.spec.task).container.env = vec![variable.into()];
        });
        let plan = fixture.plan_with(&mut resynced(&fixture));
        let actions = plan.transactions.iter().flatten();
        let counts = actions.filter_map(|action| match action {
            Action::Create(Object::Task(task)) => Some(task.service_labels.len()),
            _ => None,
        });
        assert_eq!(counts.collect::<Vec<_>>(), [label_count], "{variable}");
    }
}

#[test]
fn only_the_services_of_a_rejected_plan_are_planned_again() {
    let fixture = Fixture::replicated(2, 1).task(slot(1));
    let mut planner = resynced(&fixture);
    let rejected = fixture.plan_with(&mut planner);
    assert!(!rejected.transactions.is_empty());
    assert!(planner.mark_last_plan(), "the planner handles a rejection without a resync");
    assert_eq!(fixture.plan_with(&mut planner), rejected);
    // Nothing is marked now, so the last plan is empty, and its rejection marks no service.
    assert!(fixture.plan_with(&mut planner).transactions.is_empty());
    assert!(planner.mark_last_plan());
    assert!(fixture.plan_with(&mut planner).transactions.is_empty());
}
