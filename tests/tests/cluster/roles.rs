//! Promotion and demotion. `Cluster::machines` has the managers first, then the workers.

use anyhow::ensure;
use swarm_tests::cluster::{Cluster, Machine, assert_eventually};
use swarmd::LocalNodeState;
use types::NodeRole;

/// Fails unless the machine is an active worker.
fn ensure_worker(machine: &Machine) -> anyhow::Result<()> {
    let status = machine.local_status()?;
    let role = status.member.as_ref().map(|member| member.role);
    ensure!(role == Some(NodeRole::Worker) && status.state == LocalNodeState::Active, "{status:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_and_demotion_keep_tasks_running() {
    let cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    let manager = &cluster.machines[0];
    let promoted = &cluster.machines[3];
    let node = promoted.node_id().unwrap();
    cluster.extend_grace_period().await.unwrap();
    manager.create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    let containers = promoted.executor.running();
    assert_eq!(containers.len(), 2, "eight replicas on four nodes");

    manager.set_role(node, NodeRole::Manager).await.unwrap();
    assert_eventually("the new manager to respond and be reachable", async || {
        let view = promoted.view_as_manager().await?;
        ensure!(view.node.is_some_and(|node| node.manager_status.is_some()), "no Raft member");
        let status = promoted.local_status()?;
        ensure!(status.state == LocalNodeState::Active, "{status:?}");
        Ok(())
    })
    .await;
    promoted.scale("web", 12).await.unwrap();
    cluster.wait_for_tasks("web", 12).await.unwrap();

    manager.set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the manager to be a worker", async || {
        ensure_worker(promoted)?;
        ensure!(promoted.view_as_manager().await.is_err(), "it still responds as manager");
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 12).await.unwrap();
    let running = promoted.executor.running();
    for (task, container_number) in containers {
        assert_eq!(running.get(&task), Some(&container_number), "a restart changes the number");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_can_be_demoted_unless_it_is_the_last_manager() {
    let cluster = Cluster::new().managers(2).start().await.unwrap();
    let leader_index = cluster.wait_for_leader().await.unwrap();
    let demoted = &cluster.machines[leader_index];
    let remaining = &cluster.machines[1 - leader_index];
    let node = demoted.node_id().unwrap();
    demoted.set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the previous leader to be a worker", async || ensure_worker(demoted)).await;
    cluster.ready(cluster.machines.len()).await.unwrap();
    remaining.create_service("web", 2).await.unwrap();
    cluster.wait_for_tasks("web", 2).await.unwrap();
    let error =
        remaining.set_role(remaining.node_id().unwrap(), NodeRole::Worker).await.unwrap_err();
    assert!(error.to_string().contains("last manager"), "{error}");
    // Promoted again, the previous leader joins the Raft group with a new member ID.
    remaining.set_role(node, NodeRole::Manager).await.unwrap();
    assert_eventually("two managers", async || demoted.view_as_manager().await.map(drop)).await;
    demoted.scale("web", 4).await.unwrap();
    cluster.wait_for_tasks("web", 4).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_demoted_while_offline_returns_as_worker() {
    const OFFLINE: usize = 2;
    let mut cluster = Cluster::new().managers(3).start().await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let node = cluster.machines[OFFLINE].node_id().unwrap();
    cluster.machines[OFFLINE].stop_daemon().await;
    let leader_index = cluster.wait_for_leader().await.unwrap();
    cluster.machines[leader_index].set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the Raft group to continue without it", async || {
        let views = cluster.machines[leader_index].nodes().await?;
        let members = views.into_iter().filter_map(|view| view.node?.manager_status).count();
        ensure!(members == 2, "{members} managers");
        Ok(())
    })
    .await;
    cluster.machines[OFFLINE].start_daemon().await.unwrap();
    assert_eventually("it to be a worker", async || ensure_worker(&cluster.machines[OFFLINE]))
        .await;
    cluster.ready(cluster.machines.len()).await.unwrap();
    cluster.machines[leader_index].scale("web", 6).await.unwrap();
    cluster.wait_for_tasks("web", 6).await.unwrap();
    cluster.shutdown().await;
}
