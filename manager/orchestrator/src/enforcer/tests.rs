//! The enforcer rejects tasks whose node no longer meets their constraints or reservations.
//! `Fixture::replicated` takes the numbers of replicas and nodes. `slot(1)` is a task that runs on
//! node 1, and `created` sets its second of creation. Tasks are numbered from 1 as they are added.

use std::sync::Arc;

use types::NodeId;
use types::TaskState::{Complete, Pending, Shutdown};

use super::*;
use crate::fixture::{Fixture, NO_ACTIONS, slot};

const NANOS_PER_CPU: u64 = 1_000_000_000;
const ON_SSD: &str = "node.labels.disk==ssd";

fn rejections(fixture: &Fixture) -> Vec<String> {
    fixture.actions_of(Enforcer::default())
}

fn reserving(fixture: Fixture, nano_cpus: u64) -> Fixture {
    fixture.service(|service| {
        let task = Arc::make_mut(&mut service.spec.task);
        task.resources.reservations.nano_cpus = nano_cpus;
    })
}

fn constrained(fixture: Fixture, constraint: &str) -> Fixture {
    fixture.service(|service| {
        let task = Arc::make_mut(&mut service.spec.task);
        task.placement.constraints = vec![constraint.into()];
    })
}

#[test]
fn current_service_constraints_are_enforced() {
    let with_tasks = || Fixture::replicated(2, 2).task(slot(1).on(1)).task(slot(2).on(2));
    let labeled = |fixture: Fixture| {
        fixture.node(1, |node| drop(node.spec.labels.insert("disk".into(), "ssd".into())))
    };
    assert_eq!(rejections(&with_tasks()), NO_ACTIONS);
    assert_eq!(rejections(&labeled(constrained(with_tasks(), ON_SSD))), ["2 is rejected"]);
    assert_eq!(rejections(&constrained(with_tasks(), ON_SSD)), ["1 is rejected", "2 is rejected"]);
}

#[test]
fn promotion_only_spares_the_started_tasks_of_a_deployer() {
    use types::blocked::Blocked;
    use types::deployer::WORKERS_ONLY;

    for (blocked, constraints, state, is_rejected) in [
        (Blocked::ALL, &[WORKERS_ONLY][..], TaskState::Running, false),
        (Blocked::ALL, &[WORKERS_ONLY], TaskState::Ready, true),
        (Blocked::ALL, &[WORKERS_ONLY, ON_SSD], TaskState::Running, true),
        (Blocked::default(), &[WORKERS_ONLY], TaskState::Running, true),
    ] {
        let fixture = Fixture::replicated(1, 1)
            .service(|service| {
                let task = Arc::make_mut(&mut service.spec.task);
                task.placement.constraints = constraints.iter().map(|&text| text.into()).collect();
                blocked.add_to(&mut task.container.labels);
            })
            .task(slot(1).is(state))
            .node(1, |node| node.role = types::NodeRole::Manager);
        assert_eq!(rejections(&fixture).len(), usize::from(is_rejected), "{constraints:?} {state}");
    }
}

#[test]
fn no_node_meets_an_invalid_constraint() {
    let fixture = constrained(Fixture::replicated(1, 1).task(slot(1)), "node.role~=worker");
    assert_eq!(rejections(&fixture), ["1 is rejected"]);
}

#[test]
fn only_active_assigned_tasks_are_checked() {
    let fixture = Fixture::replicated(3, 1)
        .task(slot(1).is(Complete))
        .task(slot(2).desired(Shutdown))
        .task(slot(3).unassigned().is(Pending));
    assert_eq!(rejections(&constrained(fixture, ON_SSD)), NO_ACTIONS);
}

#[test]
fn paused_and_drained_nodes_are_ignored() {
    for availability in [Availability::Pause, Availability::Drain] {
        let fixture = constrained(Fixture::replicated(1, 1).task(slot(1)), ON_SSD)
            .node(1, |node| node.spec.availability = availability);
        assert_eq!(rejections(&fixture), NO_ACTIONS, "{availability}");
    }
}

#[test]
fn oldest_tasks_remain_when_resources_shrink() {
    // The order in which the tasks were stored counts, and not their dates.
    let with_three_tasks = || {
        reserving(Fixture::replicated(3, 1), NANOS_PER_CPU)
            .task(slot(1).created(3))
            .task(slot(2).created(1))
            .task(slot(3).created(2))
    };
    let with_cpus = |cpus: u64| {
        let fixture = with_three_tasks().node(1, |node| {
            node.description.as_mut().unwrap().resources.nano_cpus = cpus * NANOS_PER_CPU;
        });
        rejections(&fixture)
    };
    assert_eq!(with_cpus(3), NO_ACTIONS);
    assert_eq!(with_cpus(2), ["3 is rejected"]);
    assert_eq!(with_cpus(1), ["2 is rejected", "3 is rejected"]);
}

#[test]
fn tasks_without_reservations_are_not_rejected() {
    // A task copies the spec when it is added: task 1 reserves more CPUs than the node has.
    let with_first_task = reserving(Fixture::replicated(2, 1), 9 * NANOS_PER_CPU).task(slot(1));
    let fixture = reserving(with_first_task, 0).task(slot(2).created(1));
    assert_eq!(rejections(&fixture), ["1 is rejected"], "the second task reserves no CPU time");
}

#[test]
fn global_tasks_are_ignored() {
    // The tasks of a global service have the slot number 0.
    let fixture = constrained(Fixture::global(1).task(slot(0)), ON_SSD);
    assert_eq!(rejections(&fixture), NO_ACTIONS);
}

#[test]
fn only_relevant_node_changes_are_processed() {
    let fixture = Fixture::replicated(1, 1);
    let old = fixture.state.node(NodeId::from_number(1)).unwrap().clone();
    let mut enforcer = Enforcer::default();
    let mut count_marks = |edit: fn(&mut Node)| {
        let mut new = Node::clone(&old);
        edit(&mut new);
        enforcer.observe(&Change { old: Some(old.clone().into()), new: Some(new.into()) });
        std::mem::take(&mut enforcer.dirty).len()
    };
    assert_eq!(count_marks(|node| node.status.message = "heartbeat".into()), 0);
    assert_eq!(count_marks(|node| drop(node.spec.labels.insert("a".into(), "b".into()))), 1);
    assert_eq!(count_marks(|node| node.role = types::NodeRole::Manager), 1);
    assert_eq!(count_marks(|node| node.description.as_mut().unwrap().resources.nano_cpus = 1), 1);
}
