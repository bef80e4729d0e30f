//! Tests for listing, updating and removing nodes, and for the protection of the quorum. The
//! managers come first among n1, n2 and so on. Each has its number as Raft ID, and n1 leads.

mod volumes;

use store::{Action, Object, TRANSACTION_ACTIONS_MAX};
use types::node::{Availability, NodeState};
use types::{Node, NodeRole, NodeSpec, TaskState, Timestamp};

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

/// Changes the stored node directly, as the leader would.
async fn edit_node(fixture: &Fixture, hostname: &str, change: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(&fixture.api.get_node(hostname).unwrap().node);
    change(&mut node);
    fixture.commit(Action::Update(Object::from(node))).await;
}

#[tokio::test]
async fn availability_and_labels_with_a_name_can_be_set() {
    let fixture = Fixture::manager_with_workers(1).await;
    let drain = |spec: &mut NodeSpec| {
        spec.availability = Availability::Drain;
        spec.labels.insert("zone".into(), "a".into());
    };
    update_spec(&fixture, "n2", drain).await.unwrap();
    let node = fixture.api.get_node("n2").unwrap().node;
    assert_eq!(node.spec.availability, Availability::Drain);
    assert_eq!(node.spec.labels["zone"], "a");
    let unnamed = |spec: &mut NodeSpec| spec.labels = [(String::new(), "a".into())].into();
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
    let single = Fixture::manager_with_workers(1).await;
    let error = demote(&single, "n1").await.unwrap_err();
    assert_eq!(error.to_string(), "attempting to demote the last manager of the swarm");

    let healthy = Fixture::with_managers_and_workers(3, 0).await;
    demote(&healthy, "n3").await.unwrap();
    assert_eq!(healthy.api.get_node("n3").unwrap().node.spec.role, NodeRole::Worker);

    let partitioned = Fixture::with_managers_and_workers(3, 0).await;
    partitioned.membership.disconnect(2);
    let error = demote(&partitioned, "n3").await.unwrap_err().to_string();
    assert!(error.contains("loss of quorum (1 of the 2 other managers"), "{error}");
    demote(&partitioned, "n2").await.expect("an unreachable manager can be demoted");

    let degraded = Fixture::with_managers_and_workers(3, 0).await;
    degraded.set_node_state("n2", NodeState::Down).await;
    let error = demote(&degraded, "n3").await.unwrap_err().to_string();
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
    fixture.membership.disconnect(2);
    let list = fixture.api.list_nodes(&[]).unwrap();
    // n1 leads, n2 is a manager without a connection, and n3 is a worker.
    let status: Vec<_> = list.nodes.iter().map(|view| (view.leader, view.reachable)).collect();
    assert_eq!(status, [(true, true), (false, false), (false, false)]);
    assert_eq!(list.self_id, fixture.membership.self_id());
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

/// The paused clock skips the time for which a removal waits for the node to leave the group.
#[tokio::test(start_paused = true)]
async fn demoted_manager_cannot_be_removed_before_leaving_raft_group() {
    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    demote(&fixture, "n3").await.unwrap();
    // The node has taken on its new role, but `manager_status` shows that it is still a member.
    edit_node(&fixture, "n3", |node| node.role = NodeRole::Worker).await;
    assert!(fixture.api.remove_node("n3", FORCE).await.is_err());
    edit_node(&fixture, "n3", |node| node.manager_status = None).await;
    fixture.api.remove_node("n3", FORCE).await.unwrap();
}

#[tokio::test]
async fn members_without_a_node_are_listed_and_removable() {
    let fixture = Fixture::with_managers_and_workers(3, 0).await;
    // No node refers to Raft member 3 now, so the list shows it as an additional node.
    edit_node(&fixture, "n3", |node| node.manager_status = None).await;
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
    let task_on_n3 = fixture.add_task(1, &web, "n3", TaskState::Running).await;
    let ended = fixture.add_task(2, &web, "n2", TaskState::Failed).await;
    // The running tasks on n2 need three transactions.
    let running_count = 2 * TRANSACTION_ACTIONS_MAX + 1;
    for slot in (3..).take(running_count) {
        fixture.add_task(slot, &web, "n2", TaskState::Running).await;
    }
    fixture.api.remove_node("n2", FORCE).await.unwrap();
    let state = fixture.store.state();
    let orphaned = state.tasks().filter(|task| task.status.state == TaskState::Orphaned);
    assert_eq!(orphaned.count(), running_count);
    assert_eq!(state.task(task_on_n3).unwrap().status.state, TaskState::Running);
    assert_eq!(state.task(ended).unwrap().status.state, TaskState::Failed);
}
