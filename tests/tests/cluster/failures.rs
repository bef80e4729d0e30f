//! Lost and removed nodes. `Cluster::machines` has the managers first, then the workers.

use anyhow::ensure;
use proto::control::{NodeView, RemoveNodeRequest};
use swarm_tests::cluster::{Cluster, assert_eventually, node_state, wait_until};
use swarmd::LocalNodeState;
use types::NodeRole;
use types::node::NodeState;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_leader_stops() {
    let mut cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    cluster.extend_grace_period().await.unwrap();
    cluster.machines[0].create_service("before", 4).await.unwrap();
    cluster.wait_for_tasks("before", 4).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let containers = cluster.machines[leader].executor.running();
    cluster.machines[leader].stop_daemon().await;
    let new_leader = cluster.wait_for_leader().await.unwrap();
    assert_ne!(leader, new_leader);
    cluster.machines[new_leader].create_service("after", 2).await.unwrap();
    cluster.wait_for_tasks("after", 2).await.unwrap();

    cluster.machines[leader].start_daemon().await.unwrap();
    cluster.ready(cluster.machines.len()).await.unwrap();
    cluster.wait_for_tasks("before", 4).await.unwrap();
    let knows_tasks = async || Ok(!cluster.machines[leader].tasks("after").await?.is_empty());
    wait_until("the returned manager to catch up", knows_tasks).await;
    let running = cluster.machines[leader].executor.running();
    for (task, container_number) in containers {
        assert_eq!(running.get(&task), Some(&container_number), "the same container still runs");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forcibly_removed_nodes_leave_the_swarm_and_can_join_again() {
    const MANAGER: usize = 0;
    const RUNNING_WORKER: usize = 1;
    const STOPPED_WORKER: usize = 2;
    let mut cluster = Cluster::new().managers(1).workers(2).start().await.unwrap();
    cluster.machines[MANAGER].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let control = cluster.machines[MANAGER].control().await.unwrap();
    let ids: Vec<_> = cluster.machines.iter().map(|machine| machine.node_id().unwrap()).collect();
    let by_force = |index: usize| RemoveNodeRequest { key: ids[index].to_string(), force: true };
    // A running worker can only be removed by force, and a manager not even by force.
    let without_force = RemoveNodeRequest { force: false, ..by_force(RUNNING_WORKER) };
    let refused = control.remove_node(without_force).await.unwrap_err();
    assert!(refused.message().contains("not down"), "{refused}");
    let refused = control.remove_node(by_force(MANAGER)).await.unwrap_err();
    assert!(refused.message().contains("manager"), "{refused}");
    control.remove_node(by_force(RUNNING_WORKER)).await.unwrap();
    assert_eventually("the removed node to leave the swarm", async || {
        let removed = &cluster.machines[RUNNING_WORKER];
        let status = removed.local_status()?;
        ensure!(status.state == LocalNodeState::Inactive, "{status:?}");
        ensure!(removed.executor.running().is_empty(), "its tasks keep running");
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 3).await.unwrap();

    // A node that was off is notified after its restart.
    cluster.machines[STOPPED_WORKER].stop_daemon().await;
    control.remove_node(by_force(STOPPED_WORKER)).await.unwrap();
    cluster.machines[STOPPED_WORKER].start_daemon().await.unwrap();
    assert_eventually("the returned node to leave the swarm", async || {
        let status = cluster.machines[STOPPED_WORKER].local_status()?;
        ensure!(status.state == LocalNodeState::Inactive, "{status:?}");
        Ok(())
    })
    .await;
    // It can join again as a new node, so that two nodes are ready.
    let token = cluster.join_token(NodeRole::Worker).await.unwrap();
    let manager_addr = cluster.machines[MANAGER].advertise_addr().unwrap();
    cluster.machines[STOPPED_WORKER].join(&token, &manager_addr).await.unwrap();
    cluster.ready(2).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_stopped_node_are_rescheduled() {
    let mut cluster = Cluster::new().managers(1).workers(2).start().await.unwrap();
    cluster.machines[0].create_service("web", 6).await.unwrap();
    cluster.wait_for_tasks("web", 6).await.unwrap();
    cluster.machines[1].stop_daemon().await;
    let [manager, stopped, worker] = &cluster.machines[..] else { panic!("three machines") };
    assert_eq!(stopped.executor.running().len(), 2, "its third of the tasks runs without a daemon");
    let is_down = |node: &NodeView| node_state(node) == NodeState::Down;
    wait_until("the node to be down", async || Ok(manager.nodes().await?.iter().any(is_down)))
        .await;
    assert_eventually("the others to run all tasks", async || {
        let running = manager.executor.running().len() + worker.executor.running().len();
        ensure!(running == 6, "{running} run");
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}
