//! Promotion and demotion. `Cluster::machines` has the managers first, then the workers.

use super::*;

/// Fails unless the machine is an active worker.
fn ensure_worker(machine: &Machine) -> anyhow::Result<()> {
    let view = machine.daemon()?.view().borrow().clone();
    let role = view.member.as_ref().map(|member| member.role);
    ensure!(role == Some(NodeRole::Worker) && view.state == LocalNodeState::Active, "{view:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_and_demotion_keep_tasks_running() {
    let cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    let manager = &cluster.machines[0];
    let worker = &cluster.machines[3];
    let node = worker.node_id().unwrap();
    manager.create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    let containers = worker.executor.running();
    assert_eq!(containers.len(), 2);

    manager.set_role(node, NodeRole::Manager).await.unwrap();
    assert_eventually("the new manager to respond and be reachable", async || {
        let view = worker.self_view().await?;
        ensure!(view.node.is_some_and(|node| node.manager_status.is_some()), "no Raft member");
        let status = worker.daemon()?.view().borrow().clone();
        ensure!(status.state == LocalNodeState::Active, "{status:?}");
        Ok(())
    })
    .await;
    worker.scale("web", 12).await.unwrap();
    cluster.wait_for_tasks("web", 12).await.unwrap();

    manager.set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the manager to be a worker", async || {
        ensure_worker(worker)?;
        ensure!(worker.self_view().await.is_err(), "it still responds as manager");
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 12).await.unwrap();
    let running = worker.executor.running();
    for (task, container_number) in containers {
        assert_eq!(running.get(&task), Some(&container_number), "the same container still runs");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_can_be_demoted_unless_it_is_the_last_manager() {
    let cluster = Cluster::new().managers(2).start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let demoted = &cluster.machines[leader];
    let remaining = &cluster.machines[1 - leader];
    let node = demoted.node_id().unwrap();
    demoted.set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the previous leader to be a worker", async || ensure_worker(demoted)).await;
    cluster.ready(2).await.unwrap();
    remaining.create_service("web", 2).await.unwrap();
    cluster.wait_for_tasks("web", 2).await.unwrap();
    let error =
        remaining.set_role(remaining.node_id().unwrap(), NodeRole::Worker).await.unwrap_err();
    assert!(error.to_string().contains("last manager"), "{error}");
    // Promoted again, the previous leader joins the Raft group with a new member ID.
    remaining.set_role(node, NodeRole::Manager).await.unwrap();
    // Only a manager answers `self_view`.
    assert_eventually("two managers", async || demoted.self_view().await.map(drop)).await;
    demoted.scale("web", 4).await.unwrap();
    cluster.wait_for_tasks("web", 4).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_demoted_while_offline_returns_as_worker() {
    let mut cluster = Cluster::new().managers(3).start().await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let node = cluster.machines[2].node_id().unwrap();
    cluster.machines[2].power_off().await;
    let leader = cluster.leader().await.unwrap();
    cluster.machines[leader].set_role(node, NodeRole::Worker).await.unwrap();
    assert_eventually("the Raft group to continue without it", async || {
        let nodes = cluster.machines[leader].nodes().await?;
        let members =
            nodes.iter().filter_map(|node| node.node.as_ref()?.manager_status.as_ref()).count();
        ensure!(members == 2, "{members} managers");
        Ok(())
    })
    .await;
    cluster.machines[2].power_on().await.unwrap();
    assert_eventually("it to be a worker", async || ensure_worker(&cluster.machines[2])).await;
    cluster.ready(3).await.unwrap();
    cluster.machines[leader].scale("web", 6).await.unwrap();
    cluster.wait_for_tasks("web", 6).await.unwrap();
    cluster.shutdown().await;
}
