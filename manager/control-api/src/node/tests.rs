//! Tests for node updates and the protection of the quorum.

mod volumes;

use store::{Action, Object};
use types::node::{Availability, NodeState};
use types::{NodeRole, NodeSpec, Task, TaskState, Timestamp};

use crate::testing::{Fixture, node_id};
use crate::{Error, MembershipStatus as _};

const FORCE: bool = true;
const NO_FORCE: bool = false;

async fn update_spec(
    fixture: &Fixture,
    hostname: &str,
    change: impl Fn(&mut NodeSpec),
) -> Result<(), Error> {
    let id = node_id(hostname);
    let node = fixture.api.get_node(id.as_str()).unwrap().node;
    let mut spec = node.spec.clone();
    change(&mut spec);
    fixture.api.update_node(id, node.meta.version, spec).await.map(drop)
}

async fn demote(fixture: &Fixture, hostname: &str) -> Result<(), Error> {
    update_spec(fixture, hostname, |spec| spec.role = NodeRole::Worker).await
}

#[tokio::test]
async fn availability_and_labels_can_change() {
    let fixture = Fixture::manager_with_workers(1).await;
    let drain = |spec: &mut NodeSpec| {
        spec.availability = Availability::Drain;
        spec.labels.insert("zone".into(), "a".into());
    };
    update_spec(&fixture, "n2", drain).await.unwrap();
    let node = fixture.api.get_node("n2").unwrap().node;
    assert_eq!(node.spec.availability, Availability::Drain);
    assert_eq!(node.spec.labels["zone"], "a");
    let unnamed = |spec: &mut NodeSpec| drop(spec.labels.insert(String::new(), "a".into()));
    let error = update_spec(&fixture, "n2", unnamed).await.unwrap_err();
    assert_eq!(error.to_string(), "Labels: the label with value \"a\" has no name");
}

#[tokio::test]
async fn stale_versions_are_rejected() {
    let fixture = Fixture::manager_with_workers(1).await;
    let node = fixture.api.get_node("n2").unwrap().node;
    // Any write of the node changes its version.
    fixture.set_node_state("n2", NodeState::Ready).await;
    let error =
        fixture.api.update_node(node.id, node.meta.version, node.spec.clone()).await.unwrap_err();
    assert!(matches!(error, Error::Stale { .. }), "{error}");
    assert!(error.to_string().starts_with("update out of sequence: node "));
}

#[tokio::test]
async fn demotions_keep_a_manager_and_a_quorum() {
    let fixture = Fixture::manager_with_workers(1).await;
    let error = demote(&fixture, "n1").await.unwrap_err();
    assert_eq!(error.to_string(), "attempting to demote the last manager of the swarm");

    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    demote(&fixture, "n3").await.unwrap();
    assert_eq!(fixture.api.get_node("n3").unwrap().node.spec.role, NodeRole::Worker);

    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    fixture.group.disconnect(2);
    let error = demote(&fixture, "n3").await.unwrap_err().to_string();
    assert!(error.contains("loss of quorum (1 of the 2 other managers"), "{error}");
    demote(&fixture, "n2").await.expect("an unreachable manager can be demoted");

    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    fixture.set_node_state("n2", NodeState::Down).await;
    let error = demote(&fixture, "n3").await.unwrap_err().to_string();
    assert!(error.contains("loss of quorum"), "a node that is down counts as unreachable: {error}");
}

#[tokio::test]
async fn concurrent_demotions_conflict() {
    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    let cluster_version = || fixture.store.state().cluster().unwrap().meta.version;
    let before = cluster_version();
    demote(&fixture, "n3").await.unwrap();
    assert!(cluster_version() > before, "each demotion writes the cluster, so two conflict");
}

#[tokio::test]
async fn views_show_leader_and_reachability() {
    let fixture = Fixture::with_managers_and_workers(2, 1).await;
    fixture.group.disconnect(2);
    let list = fixture.api.list_nodes(&[]).unwrap();
    let status: Vec<_> = list.nodes.iter().map(|view| (view.leader, view.reachable)).collect();
    assert_eq!(status, [(true, true), (false, false), (false, false)]);
    assert_eq!(list.self_id, fixture.group.self_id());
}

#[tokio::test]
async fn removal_without_force_requires_worker_that_is_down() {
    let fixture = Fixture::manager_with_workers(1).await;
    let error = fixture.api.remove_node("n1", FORCE).await.unwrap_err().to_string();
    assert!(
        error.ends_with("is a manager and must be demoted to worker before removal"),
        "{error}"
    );
    let error = fixture.api.remove_node("n2", NO_FORCE).await.unwrap_err().to_string();
    assert!(error.contains("is not down and can't be removed"), "{error}");
    fixture.set_node_state("n2", NodeState::Down).await;
    let id = fixture.api.remove_node("n2", NO_FORCE).await.unwrap();
    assert_eq!(id, node_id("n2"));
    assert!(fixture.api.get_node("n2").is_err());
    let revoked = fixture.store.state().cluster().unwrap().revoked.clone();
    assert!(revoked[&id] > Timestamp::now(), "the certificate is revoked until it expires");
}

#[tokio::test(start_paused = true)]
async fn demoted_manager_cannot_be_removed_before_leaving_raft_group() {
    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    demote(&fixture, "n3").await.unwrap();
    let mut node = types::Node::clone(&fixture.api.get_node("n3").unwrap().node);
    // The node has taken on its new role, but `manager_status` shows that it is still a member.
    node.role = NodeRole::Worker;
    fixture.commit(Action::Update(Object::from(node))).await;
    assert!(fixture.api.remove_node("n3", FORCE).await.is_err());
    let mut node = types::Node::clone(&fixture.api.get_node("n3").unwrap().node);
    node.manager_status = None;
    fixture.commit(Action::Update(Object::from(node))).await;
    fixture.api.remove_node("n3", FORCE).await.unwrap();
}

#[tokio::test]
async fn members_without_a_node_are_listed_and_removable() {
    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    let mut node = types::Node::clone(&fixture.api.get_node("n3").unwrap().node);
    // No node refers to Raft member 3 now, so the list shows it as an additional node.
    node.manager_status = None;
    fixture.commit(Action::Update(Object::from(node))).await;
    let nodes = fixture.api.list_nodes(&[]).unwrap().nodes;
    let member = &nodes.last().unwrap().node;
    assert_eq!(nodes.len(), 4);
    assert_eq!(member.manager_status.as_ref().unwrap().raft_id, 3);
    fixture.api.remove_node("raft-member-3", NO_FORCE).await.unwrap();
    assert_eq!(fixture.api.list_nodes(&[]).unwrap().nodes.len(), 3);
    assert!(fixture.api.get_node("raft-member-3").is_err());
}

#[tokio::test]
async fn live_tasks_of_removed_nodes_are_orphaned() {
    let fixture = Fixture::manager_with_workers(2).await;
    let web = fixture.add_service("web").await;
    let other_node = fixture.task_in_slot(1, &web, "n3", TaskState::Running).await;
    let ended = fixture.task_in_slot(2, &web, "n2", TaskState::Failed).await;
    // 500 tasks on n2 do not fit into one transaction.
    for slot in 3..503 {
        fixture.task_in_slot(slot, &web, "n2", TaskState::Running).await;
    }
    fixture.api.remove_node("n2", FORCE).await.unwrap();
    let state = fixture.store.state();
    let is_orphaned = |task: &&std::sync::Arc<Task>| task.status.state == TaskState::Orphaned;
    assert_eq!(state.tasks().filter(is_orphaned).count(), 500);
    assert_eq!(state.task(other_node).unwrap().status.state, TaskState::Running);
    assert_eq!(state.task(ended).unwrap().status.state, TaskState::Failed);
}
