//! Nodes that get, keep or lose a task. `Fixture::global` takes the number of nodes. Tasks are
//! numbered from 1 as they are added, and times are in seconds. "2 shutdown" sets the desired state
//! of task 2; "create n1 ready" creates a task on node 1 with the desired state READY.

use std::sync::Arc;

use store::{Action, Plan, Planner as _};
use types::TaskState::{Complete, Failed, Pending, Ready, Rejected, Shutdown};
use types::node::{Availability, NodeState};
use types::task::RestartCondition::OnFailure;
use types::{Node, NodeId};

use crate::Orchestrator;
use crate::fixture::{Fixture, NO_ACTIONS, TaskBuilder, slot};

const MISSING_NODE: u128 = 9;

/// A running task on this node. All tasks of a global service have the slot number 0.
fn on(node: u128) -> TaskBuilder {
    slot(0).on(node)
}

fn paused(fixture: Fixture, number: u128) -> Fixture {
    fixture.node(number, |node| node.spec.availability = Availability::Pause)
}

#[test]
fn state_of_a_node_decides_whether_it_has_a_task() {
    // Because of the restart delay, the replacement of a failed task is created as READY.
    let fixture = || Fixture::global(2).restart_delay_secs(5);
    let table: [(&str, Fixture, &[&str]); 13] = [
        ("new", fixture(), &["create n1 running", "create n2 running"]),
        ("nothing to do", fixture().task(on(1)).task(on(2)), &[]),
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
        ("gone", fixture().task(on(1)).task(on(2)).task(on(MISSING_NODE)), &["3 remove"]),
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
    for (case, fixture, expected) in table {
        assert_eq!(fixture.actions(), expected, "{case}");
    }
}

#[test]
fn completed_tasks_are_not_replaced() {
    let ended = |state| Fixture::global(1).restart_condition(OnFailure).task(on(1).ended(state));
    assert_eq!(ended(Complete).actions(), NO_ACTIONS);
    assert_eq!(ended(Rejected).actions(), ["create n1 running"]);
    assert_eq!(ended(Shutdown).actions(), ["create n1 running"], "it did not complete by itself");
}

#[test]
fn constraints_determine_eligible_nodes() {
    let constrained = || {
        Fixture::global(2).service(|service| {
            let task = Arc::make_mut(&mut service.spec.task);
            task.placement.constraints = vec!["node.labels.tier==a".into()];
        })
    };
    let label = |fixture: Fixture, number| {
        fixture.node(number, |node| drop(node.spec.labels.insert("tier".into(), "a".into())))
    };
    assert_eq!(constrained().actions(), NO_ACTIONS);
    assert_eq!(label(constrained(), 2).actions(), ["create n2 running"]);
    assert_eq!(label(constrained(), 2).task(on(2)).actions(), NO_ACTIONS);
    assert_eq!(constrained().task(on(2)).actions(), ["1 shutdown"]);
}

#[test]
fn delayed_task_starts_on_its_node() {
    let fixture = Fixture::global(1)
        .restart_delay_secs(5)
        .task(on(1).ended(Failed).reached(10))
        .task(on(1).is(Ready).desired(Ready).created(10));
    assert_eq!(fixture.now(10 + 5).actions(), ["2 running"]);
}

#[test]
fn node_changes_trigger_planning() {
    let mut fixture = Fixture::global(1).task(on(1));
    let mut planner = Orchestrator::default();
    planner.resync(&fixture.state);
    assert_eq!(fixture.plan_with(&mut planner), Plan::default());
    let mut node = Node::clone(fixture.state.node(NodeId::from_number(1)).unwrap());
    node.spec.availability = Availability::Drain;
    let now = fixture.now;
    for change in fixture.apply(now, vec![Action::Update(node.into())]) {
        planner.observe(&change);
    }
    assert_eq!(fixture.plan_with(&mut planner).transactions.len(), 1);
}
