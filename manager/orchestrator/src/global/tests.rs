//! Nodes that get, keep or lose a task. `Fixture::global` takes the number of nodes; node 9 does
//! not exist. Tasks are numbered from 1 as they are added. "2 shutdown" sets the desired state of
//! task 2; "create n1 ready" creates a READY task on node 1.

use std::sync::Arc;

use types::NodeId;
use types::TaskState::{Complete, Failed, Pending, Ready, Rejected, Running, Shutdown};
use types::node::{Availability, NodeState};
use types::task::RestartCondition::OnFailure;

use crate::fixture::{Fixture, TaskBuilder, slot};

/// A running task on this node. All tasks of a global service have the slot number 0.
fn on(node: u128) -> TaskBuilder {
    slot(0).on(node)
}

fn paused(fixture: Fixture, node: u128) -> Fixture {
    fixture.node(node, |node| node.spec.availability = Availability::Pause)
}

#[test]
fn every_eligible_node_has_one_task() {
    let fixture = || Fixture::global(2).restart_delay_secs(5);
    let table: [(&str, Fixture, &[&str]); 13] = [
        ("new", fixture(), &["create n1 running", "create n2 running"]),
        ("complete", fixture().task(on(1)).task(on(2)), &[]),
        ("joined", fixture().task(on(1)), &["create n2 running"]),
        (
            "unknown state",
            fixture().task(on(1)).node(2, |node| node.status.state = NodeState::Unknown),
            &["create n2 running"],
        ),
        ("drained", fixture().task(on(1)).task(on(2)).drained(2), &["2 shutdown"]),
        ("down", fixture().task(on(1)).task(on(2)).down(2), &["2 shutdown"]),
        (
            "down, task is pending",
            fixture().task(on(1)).task(on(2).is(Pending)).down(2),
            &["2 shutdown"],
        ),
        ("gone", fixture().task(on(1)).task(on(2)).task(on(9)), &["3 remove"]),
        ("paused keeps", paused(fixture().task(on(1)).task(on(2)), 2), &[]),
        ("paused gets none", paused(fixture().task(on(1)), 2), &[]),
        (
            "failed",
            fixture().task(on(1)).task(on(2).is(Failed)),
            &["2 shutdown", "create n2 ready"],
        ),
        (
            "failed while paused",
            paused(fixture().task(on(1)).task(on(2).is(Failed)), 2),
            &["2 shutdown"],
        ),
        (
            "active again, old task is still stopping",
            fixture().task(on(1)).task(on(2).desired(Shutdown)),
            &["create n2 ready"],
        ),
    ];
    for (what, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{what}");
    }
}

#[test]
fn completed_tasks_are_not_replaced() {
    let done = |state| {
        Fixture::global(1).restart_condition(OnFailure).task(on(1).is(state).desired(Shutdown))
    };
    assert_eq!(done(Complete).actions(), [""; 0]);
    assert_eq!(done(Rejected).actions(), ["create n1 running"]);
    assert_eq!(done(Shutdown).actions(), ["create n1 running"], "it did not complete by itself");
}

#[test]
fn constraints_determine_eligible_nodes() {
    let constrained = || {
        Fixture::global(2).service(|service| {
            let task = Arc::make_mut(&mut service.spec.task);
            task.placement.constraints = vec!["node.labels.tier==a".into()];
        })
    };
    let label = |fixture: Fixture, node| {
        fixture.node(node, |node| drop(node.spec.labels.insert("tier".into(), "a".into())))
    };
    assert_eq!(constrained().actions(), [""; 0]);
    assert_eq!(label(constrained(), 2).actions(), ["create n2 running"]);
    assert_eq!(label(constrained(), 2).task(on(2)).actions(), [""; 0]);
    assert_eq!(constrained().task(on(2)).actions(), ["1 shutdown"]);
}

#[test]
fn delayed_task_starts_on_its_node() {
    let fixture = Fixture::global(1)
        .restart_delay_secs(5)
        .task(on(1).is(Failed).desired(Shutdown).reached(10))
        .task(on(1).is(Ready).desired(Ready).created(10));
    assert_eq!(fixture.now(15).actions(), ["2 running"]);
}

#[test]
fn node_changes_trigger_planning() {
    let mut fixture = Fixture::global(1).task(on(1).is(Running));
    let mut planner = crate::Orchestrator::default();
    store::Planner::resync(&mut planner, &fixture.state);
    assert_eq!(fixture.plan_with(&mut planner), store::Plan::default());
    let mut node = types::Node::clone(fixture.state.node(NodeId::from_number(1)).unwrap());
    node.spec.availability = Availability::Drain;
    let now = fixture.now;
    for change in fixture.apply(now, vec![store::Action::Update(node.into())]) {
        store::Planner::observe(&mut planner, &change);
    }
    assert_eq!(fixture.plan_with(&mut planner).transactions.len(), 1);
}
