//! Tasks that the enforcer rejects or keeps. `Fixture::replicated` takes the numbers of replicas
//! and nodes. `slot(1)` is a task that runs on node 1. Tasks are numbered from 1 as they are added.

use std::sync::Arc;

use types::NodeId;
use types::TaskState::{Complete, Pending, Shutdown};

use super::*;
use crate::fixture::{Fixture, slot};

fn rejections(fixture: &Fixture) -> Vec<String> {
    fixture.actions_of(Enforcer::default())
}

fn reserving(fixture: Fixture, nano_cpus: u64) -> Fixture {
    fixture.service(|service| {
        let task = Arc::make_mut(&mut service.spec.task);
        task.resources.reservations.nano_cpus = nano_cpus;
    })
}

fn constrained(fixture: Fixture) -> Fixture {
    fixture.service(|service| {
        let task = Arc::make_mut(&mut service.spec.task);
        task.placement.constraints = vec!["node.labels.disk==ssd".into()];
    })
}

#[test]
fn current_service_constraints_are_enforced() {
    let tasks = || Fixture::replicated(2, 2).task(slot(1).on(1)).task(slot(2).on(2));
    let labeled = |fixture: Fixture| {
        fixture.node(1, |node| drop(node.spec.labels.insert("disk".into(), "ssd".into())))
    };
    assert_eq!(rejections(&tasks()), [""; 0]);
    assert_eq!(rejections(&labeled(constrained(tasks()))), ["2 is rejected"]);
    assert_eq!(rejections(&constrained(tasks())), ["1 is rejected", "2 is rejected"]);
}

#[test]
fn no_node_meets_an_invalid_constraint() {
    let fixture = Fixture::replicated(1, 1).task(slot(1));
    let fixture = fixture.service(|service| {
        let task = Arc::make_mut(&mut service.spec.task);
        task.placement.constraints = vec!["node.role~=worker".into()];
    });
    assert_eq!(rejections(&fixture), ["1 is rejected"]);
}

#[test]
fn only_active_assigned_tasks_are_checked() {
    let fixture = Fixture::replicated(3, 1)
        .task(slot(1).is(Complete))
        .task(slot(2).desired(Shutdown))
        .task(slot(3).unassigned().is(Pending));
    assert_eq!(rejections(&constrained(fixture)), [""; 0]);
}

#[test]
fn paused_and_drained_nodes_are_ignored() {
    for availability in [Availability::Pause, Availability::Drain] {
        let fixture = constrained(Fixture::replicated(1, 1).task(slot(1)));
        let fixture = fixture.node(1, |node| node.spec.availability = availability);
        assert_eq!(rejections(&fixture), [""; 0], "{availability}");
    }
}

#[test]
fn oldest_tasks_remain_when_resources_shrink() {
    let three_tasks = || {
        reserving(Fixture::replicated(3, 1), 1_000_000_000)
            .task(slot(1).created(3))
            .task(slot(2).created(1))
            .task(slot(3).created(2))
    };
    let with_cpus = |cpus: u64| {
        let fixture = three_tasks().node(1, |node| {
            node.description.as_mut().unwrap().resources.nano_cpus = cpus * 1_000_000_000;
        });
        rejections(&fixture)
    };
    assert_eq!(with_cpus(3), [""; 0]);
    assert_eq!(with_cpus(2), ["1 is rejected"]);
    assert_eq!(with_cpus(1), ["3 is rejected", "1 is rejected"]);
}

#[test]
fn tasks_without_reservations_are_not_rejected() {
    // Task 1 reserves more CPUs than the node has. Task 2 gets a spec that reserves none.
    let fixture = reserving(Fixture::replicated(2, 1), 9_000_000_000)
        .task(slot(1))
        .service(|service| {
            Arc::make_mut(&mut service.spec.task).resources.reservations.nano_cpus = 0;
        })
        .task(slot(2).created(1));
    assert_eq!(rejections(&fixture), ["1 is rejected"], "the second task reserves no CPU time");
}

#[test]
fn global_tasks_are_ignored() {
    let fixture = constrained(Fixture::global(1).task(slot(0)));
    assert_eq!(rejections(&fixture), [""; 0]);
}

#[test]
fn only_relevant_node_changes_are_processed() {
    let fixture = Fixture::replicated(1, 1);
    let old = fixture.state.node(NodeId::from_number(1)).unwrap().clone();
    let mut enforcer = Enforcer::default();
    let mut marked_nodes = |edit: fn(&mut Node)| {
        let mut new = Node::clone(&old);
        edit(&mut new);
        let old = Some(old.clone().into());
        enforcer.observe(&Change { old, new: Some(new.into()) });
        std::mem::take(&mut enforcer.dirty).len()
    };
    assert_eq!(marked_nodes(|node| node.status.message = "heartbeat".into()), 0);
    assert_eq!(marked_nodes(|node| drop(node.spec.labels.insert("a".into(), "b".into()))), 1);
    assert_eq!(marked_nodes(|node| node.role = types::NodeRole::Manager), 1);
    assert_eq!(marked_nodes(|node| node.description.as_mut().unwrap().resources.nano_cpus = 1), 1);
}
