//! A node never gives up its identity or its tasks because of a manager with an old copy of the
//! state, but it does after a real removal. `Cluster::machines` has the managers first.

use std::time::Duration;

use anyhow::ensure;
use proto::control::RemoveNodeRequest;
use swarm_tests::cluster::{Builder, Cluster, Machine, TIMEOUT, assert_eventually, wait_until};
use swarmd::{LocalNodeState, LocalNodeStatus};
use types::{ClusterSpec, NodeRole, Timestamp};

/// Validity of certificates: long enough for a join, short enough to wait for a renewal.
const CERT_VALIDITY: Duration = Duration::from_secs(6);

async fn start_with_short_validity(builder: Builder) -> Cluster {
    let spec = ClusterSpec { node_cert_expiry: CERT_VALIDITY, ..ClusterSpec::default() };
    builder.spec(spec).start().await.unwrap()
}

async fn wait_for_status(
    machine: &Machine,
    condition: impl FnMut(&LocalNodeStatus) -> bool,
) -> LocalNodeStatus {
    let mut view = machine.daemon().unwrap().view();
    let reached = tokio::time::timeout(TIMEOUT, view.wait_for(condition)).await;
    reached.expect("the status changes in time").unwrap().clone()
}

/// Waits until the node reports this error, or has left the swarm, so that the test fails at once.
async fn wait_for_error(machine: &Machine, text: &str) -> LocalNodeStatus {
    wait_for_status(machine, |status| status.error.contains(text) || has_left(status)).await
}

fn has_left(status: &LocalNodeStatus) -> bool {
    status.state == LocalNodeState::Inactive
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_survives_renewal_through_a_lagging_manager() {
    let mut cluster = start_with_short_validity(Cluster::new().managers(3)).await;
    cluster.machines[2].stop_daemon().await;
    // The third manager misses this join.
    let worker = cluster.join("w1", NodeRole::Worker).await.unwrap();
    cluster.ready(3).await.unwrap();
    cluster.extend_grace_period().await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let node_id = cluster.machines[worker].node_id().unwrap();
    let containers = cluster.machines[worker].executor.running();
    assert_eq!(containers.len(), 1);

    // When the worker must renew its certificate, it only reaches the lagging third manager.
    cluster.machines[0].stop_daemon().await;
    cluster.machines[1].stop_daemon().await;
    cluster.machines[2].start_daemon().await.unwrap();
    let status = wait_for_error(&cluster.machines[worker], "cannot verify its copy").await;
    assert_eq!(status.state, LocalNodeState::Error, "{status:?}");
    assert_eq!(status.member.unwrap().node_id, node_id);
    assert_eq!(cluster.machines[worker].executor.running(), containers);

    cluster.machines[0].start_daemon().await.unwrap();
    cluster.machines[1].start_daemon().await.unwrap();
    cluster.ready(4).await.unwrap();
    assert_eq!(cluster.machines[worker].node_id().unwrap(), node_id);
    assert_eq!(cluster.machines[worker].executor.running(), containers);
    cluster.shutdown().await;
}

/// A node that was removed moves its old identity to `removed/`, and can join again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_can_join_again() {
    let mut cluster = start_with_short_validity(Cluster::new().managers(1).workers(1)).await;
    cluster.machines[0].create_service("web", 2).await.unwrap();
    cluster.wait_for_tasks("web", 2).await.unwrap();
    let token = cluster.join_token(NodeRole::Worker).await.unwrap();
    let manager_addr = cluster.machines[0].advertise_addr().unwrap();
    for is_off_during_removal in [true, false] {
        let node_id = cluster.machines[1].node_id().unwrap();
        if is_off_during_removal {
            cluster.machines[1].stop_daemon().await;
        }
        let request = RemoveNodeRequest { key: node_id.to_string(), force: true };
        let control = cluster.machines[0].control().await.unwrap();
        control.remove_node(request).await.unwrap();
        if is_off_during_removal {
            // With an expired certificate, it learns of its removal before it starts its agent.
            let is_expired =
                async || Ok(cluster.machines[1].identity()?.is_expired(Timestamp::now()));
            wait_until("the certificate to expire", is_expired).await;
            cluster.machines[1].start_daemon().await.unwrap();
        }
        let worker = &cluster.machines[1];
        wait_for_status(worker, has_left).await;
        assert!(worker.executor.running().is_empty());
        assert_eq!(worker.removed_identity().unwrap().node_id(), node_id);

        worker.join(&token, &manager_addr).await.unwrap();
        assert_ne!(worker.node_id().unwrap(), node_id);
        cluster.ready(2).await.unwrap();
        cluster.wait_for_tasks("web", 2).await.unwrap();
    }
    cluster.shutdown().await;
}

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_survive_a_manager_that_was_restored_from_an_old_copy() {
    let mut cluster = start_with_short_validity(Cluster::new().managers(1).workers(1)).await;
    let first_worker = 1;
    let state_dir = cluster.machines[0].options().state_dir;
    let saved = state_dir.with_extension("saved");
    cluster.machines[0].stop_daemon().await;
    copy_dir(&state_dir, &saved);
    cluster.machines[0].start_daemon().await.unwrap();
    // The copy contains neither the second worker nor the service.
    let second_worker = cluster.join("w2", NodeRole::Worker).await.unwrap();
    cluster.ready(3).await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let first_tasks = cluster.machines[first_worker].executor.running();
    let second_tasks = cluster.machines[second_worker].executor.running();
    assert_eq!((first_tasks.len(), second_tasks.len()), (1, 1));

    cluster.machines[0].stop_daemon().await;
    std::fs::remove_dir_all(&state_dir).unwrap();
    std::fs::rename(&saved, &state_dir).unwrap();
    cluster.machines[0].start_daemon().await.unwrap();
    let status = wait_for_error(&cluster.machines[second_worker], "does not know node").await;
    assert_eq!(status.state, LocalNodeState::Error, "{status:?}");
    assert_eq!(cluster.machines[second_worker].executor.running(), second_tasks);
    // The restored manager knows the first worker, which keeps its tasks after it has reconnected.
    assert_eventually("the manager to list only the two nodes of its copy", async || {
        let nodes = cluster.machines[0].nodes().await?;
        ensure!(nodes.len() == 2, "{nodes:?}");
        Ok(())
    })
    .await;
    cluster.ready(2).await.unwrap();
    // Once this service runs, the first worker has received assignments from the restored manager.
    cluster.machines[0].create_service("next", 2).await.unwrap();
    cluster.wait_for_tasks("next", 2).await.unwrap();
    let running = cluster.machines[first_worker].executor.running();
    assert!(first_tasks.keys().all(|task| running.contains_key(task)), "{running:?}");
    cluster.shutdown().await;
}
