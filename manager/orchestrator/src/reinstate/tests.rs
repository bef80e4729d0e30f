//! Which tasks stay when their node returns. Task 1 has run on node 1, which is down.

use std::sync::Arc;

use store::Transaction;
use types::TaskState::{Assigned, Failed, Shutdown, Starting};
use types::container_spec::{Mount, MountKind};
use types::node::NodeStatus;
use types::{NodeId, TaskStatus, Version};

use super::*;
use crate::fixture::{Fixture, NO_ACTIONS, at, slot};

fn web() -> Fixture {
    Fixture::replicated(1, 2).down(1).task(slot(1).desired(Shutdown))
}

fn database() -> Fixture {
    let mount = Mount { kind: MountKind::Bind, source: "/srv".to_owned(), ..Mount::default() };
    Fixture::replicated(1, 2)
        .service(|service| Arc::make_mut(&mut service.spec.task).container.mounts = vec![mount])
        .down(1)
        .task(slot(1).desired(Shutdown))
}

fn updated(fixture: Fixture) -> Fixture {
    fixture.service(|service| Arc::make_mut(&mut service.spec.task).container.image = "new".into())
}

fn on_return(fixture: &Fixture, running: &[u128]) -> Vec<Action> {
    let node = fixture.state.node(NodeId::from_number(1)).unwrap();
    let status = NodeStatus { state: NodeState::Ready, ..NodeStatus::default() };
    let ready = Action::NodeStatus { node: node.id, status, description: None };
    let ids = running.iter().copied().map(Fixture::task_id).collect();
    reinstate(&fixture.state, node, &ids, &[ready]).concat()
}

#[test]
fn returning_task_stays_unless_its_replacement_has_taken_over() {
    let waiting = || slot(1).unassigned();
    let failed = || slot(1).on(2).ended(Failed);
    let global = || Fixture::global(1).down(1).task(slot(0).desired(Shutdown));
    for (case, mut fixture, stays) in [
        ("the replacement has no node", web().task(waiting()), true),
        ("it starts", web().task(slot(1).on(2).is(Starting)), true),
        ("it has failed", web().tasks([failed(), waiting()]), true),
        ("it runs", web().task(slot(1).on(2)), false),
        ("it has another version", updated(web()).task(waiting()), false),
        ("the slot wants no task", web(), false),
        ("the node is drained", web().task(waiting()).drained(1), false),
        ("a second writer has no node", database().task(waiting()), true),
        ("it has a node", database().task(slot(1).on(2).is(Assigned)), false),
        ("it has come and gone", database().tasks([failed(), waiting()]), false),
        ("a global task", global(), true),
        ("an outdated global task", updated(global()), false),
    ] {
        assert!(on_return(&fixture, &[]).is_empty(), "{case}, after a reboot");
        let actions = on_return(&fixture, &[1]);
        assert_eq!(!actions.is_empty(), stays, "{case}");
        if stays {
            fixture.apply(at(1), actions);
            let live = fixture.state.tasks().filter(|task| task.is_runnable());
            assert_eq!(Vec::from_iter(live.map(|task| task.id)), [Fixture::task_id(1)], "{case}");
            assert_eq!(fixture.actions(), NO_ACTIONS, "{case}");
        }
    }
}

#[test]
fn task_is_not_reinstated_beside_a_writer_that_was_just_assigned() {
    let mut fixture = database().task(slot(1).unassigned());
    let actions = on_return(&fixture, &[1]);
    let status = TaskStatus { state: Assigned, ..TaskStatus::default() };
    let node = NodeId::from_number(2);
    fixture.apply(at(1), vec![Action::TaskAssign { task: Fixture::task_id(2), node, status }]);
    let version = Version { index: fixture.state.version().index + 1 };
    fixture.state.apply(version, &Transaction { now: at(1), actions }).unwrap_err();
    assert!(!fixture.state.task(Fixture::task_id(1)).unwrap().is_runnable());
}

#[test]
fn stand_in_stays_if_an_unreachable_node_returns_without_its_task() {
    let unreachable = || {
        Fixture::replicated(1, 2).task(slot(1)).node(1, |node| {
            node.status.state = NodeState::Unknown;
            node.status.is_unreachable = true;
        })
    };
    for stand_in in [slot(1).on(2), slot(1).on(2).is(Starting)] {
        let mut fixture = unreachable().task(stand_in);
        assert!(on_return(&fixture, &[1]).is_empty(), "the task still runs");
        fixture.apply(at(1), on_return(&fixture, &[]));
        assert!(!fixture.state.task(Fixture::task_id(1)).unwrap().is_runnable());
        assert_eq!(fixture.actions(), NO_ACTIONS);
    }
    assert!(on_return(&unreachable(), &[]).is_empty(), "no stand-in");
}
