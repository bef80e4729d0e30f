//! Lost and removed nodes. `Cluster::machines` has the managers first, then the workers.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_leader_stops() {
    let mut cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    cluster.machines[0].create_service("before", 4).await.unwrap();
    cluster.wait_for_tasks("before", 4).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let containers = cluster.machines[leader].executor.running();
    cluster.machines[leader].power_off().await;
    let new_leader = cluster.leader().await.unwrap();
    assert_ne!(leader, new_leader);
    cluster.machines[new_leader].create_service("after", 2).await.unwrap();
    cluster.wait_for_tasks("after", 2).await.unwrap();

    cluster.machines[leader].power_on().await.unwrap();
    cluster.ready(4).await.unwrap();
    cluster.wait_for_tasks("before", 4).await.unwrap();
    assert_eventually("the returned manager to catch up", async || {
        let returned = &cluster.machines[leader];
        ensure!(!returned.tasks("after").await?.is_empty(), "it knows no task of the new service");
        Ok(())
    })
    .await;
    let running = cluster.machines[leader].executor.running();
    for (task, container_number) in containers {
        assert_eq!(running.get(&task), Some(&container_number), "the same container still runs");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_stops_its_tasks() {
    let mut cluster = Cluster::new().managers(1).workers(2).start().await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let control = cluster.machines[0].control().await.unwrap();
    let remove = async |index: usize, force: bool| {
        let key = cluster.machines[index].node_id().unwrap().to_string();
        control.remove_node(RemoveNodeRequest { key, force }).await.map(drop)
    };
    // A running worker can only be removed by force, and a manager not even by force.
    let manager = 0;
    let worker = 1;
    let force = true;
    let refused = remove(worker, !force).await.unwrap_err();
    assert!(refused.message().contains("not down"), "{refused}");
    let refused = remove(manager, force).await.unwrap_err();
    assert!(refused.message().contains("manager"), "{refused}");
    remove(worker, force).await.unwrap();
    assert_eventually("the removed node to leave the swarm", async || {
        let removed = &cluster.machines[worker];
        let view = removed.daemon()?.view().borrow().clone();
        ensure!(view.state == LocalNodeState::Inactive, "{view:?}");
        ensure!(removed.executor.running().is_empty(), "its tasks keep running");
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 3).await.unwrap();

    // A node that was off is notified after its restart.
    let id = cluster.machines[2].node_id().unwrap().to_string();
    cluster.machines[2].power_off().await;
    control.remove_node(RemoveNodeRequest { key: id, force: true }).await.unwrap();
    cluster.machines[2].power_on().await.unwrap();
    assert_eventually("the returned node to leave the swarm", async || {
        let view = cluster.machines[2].daemon()?.view().borrow().clone();
        ensure!(view.state == LocalNodeState::Inactive, "{view:?}");
        Ok(())
    })
    .await;
    // It can join again as a new node.
    let token = cluster.token(NodeRole::Worker).await.unwrap();
    let remote = cluster.machines[0].advertise_addr().unwrap();
    cluster.machines[2].join(&token, &remote).await.unwrap();
    cluster.ready(2).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_stopped_node_are_rescheduled() {
    let mut cluster = Cluster::new().managers(1).workers(2).start().await.unwrap();
    cluster.machines[0].create_service("web", 6).await.unwrap();
    cluster.wait_for_tasks("web", 6).await.unwrap();
    cluster.machines[1].power_off().await;
    let containers = cluster.machines[1].executor.running();
    assert_eq!(containers.len(), 2, "containers keep running without a daemon");
    assert_eventually("the node to be down", async || {
        let nodes = cluster.machines[0].nodes().await?;
        ensure!(nodes.iter().any(|node| node_state(node) == NodeState::Down), "all nodes are up");
        Ok(())
    })
    .await;
    assert_eventually("the others to run all tasks", async || {
        let [manager, _stopped, worker] = &cluster.machines[..] else { panic!("three machines") };
        let running = manager.executor.running().len() + worker.executor.running().len();
        ensure!(running == 6, "{running} run");
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}
