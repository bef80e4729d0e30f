//! A cluster in one process: joining, services, failures, role changes and recovery.
//! `Cluster::machines` has the managers first, then the workers.

mod certificates;
mod events;
mod failures;
mod joining;
mod reads;
mod recovery;
mod restarts;
mod roles;
mod stale_managers;

use std::collections::BTreeSet;

use anyhow::ensure;
use control::{RemoveNodeRequest, RotateJoinTokenRequest, ServiceLogsRequest};
use proto::{control, logs, objects};
use swarm_tests::cluster::{Cluster, Machine, assert_eventually, node_state};
use swarmd::{Daemon, Error, Init, LocalNodeState};
use types::node::{Availability, NodeState};
use types::{NodeId, NodeRole};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_manager_accepts_service_commands() {
    let cluster = Cluster::new().managers(3).workers(2).start().await.unwrap();
    let machines = &cluster.machines;
    machines[1].create_service("web", 5).await.unwrap();
    let tasks = cluster.wait_for_tasks("web", 5).await.unwrap();
    let nodes: BTreeSet<_> = tasks.iter().filter_map(|task| task.node_id).collect();
    assert_eq!(nodes.len(), 5, "spread evenly");
    machines[2].scale("web", 10).await.unwrap();
    cluster.wait_for_tasks("web", 10).await.unwrap();
    for machine in machines {
        assert_eq!(machine.executor.running().len(), 2, "{}", machine.name);
    }

    // A task that ends is replaced.
    let victim = *machines[4].executor.running().keys().next().unwrap();
    let exit_code = 1;
    machines[4].executor.end(victim, exit_code);
    assert_eventually("the replacement", async || {
        let tasks = cluster.wait_for_tasks("web", 10).await?;
        ensure!(tasks.iter().all(|task| task.id != victim), "the ended task is listed");
        Ok(())
    })
    .await;

    // Logs are available on any manager.
    for machine in &machines[..3] {
        let request = ServiceLogsRequest {
            keys: vec!["web".to_owned()],
            options: Some(logs::LogOptions::default()),
        };
        let response = machine.control().await.unwrap().service_logs(request).await;
        let mut batches = response.unwrap();
        let mut lines = 0;
        while let Some(batch) = batches.message().await.unwrap() {
            assert_eq!(batch.incomplete, Vec::<String>::new(), "through {}", machine.name);
            lines += batch.lines.len();
        }
        assert!(lines >= 10, "{lines} lines through {}", machine.name);
    }

    // A worker does not serve the control API.
    let refused = machines[3].self_view().await.unwrap_err().to_string();
    assert!(refused.contains("not a swarm manager"), "{refused}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_node_loses_tasks_and_paused_node_keeps_them() {
    let cluster = Cluster::new().managers(1).workers(2).start().await.unwrap();
    let [manager, paused, drained] = &cluster.machines[..] else { panic!("three machines") };
    manager.create_service("web", 6).await.unwrap();
    cluster.wait_for_tasks("web", 6).await.unwrap();
    manager.set_availability(paused.node_id().unwrap(), Availability::Pause).await.unwrap();
    manager.set_availability(drained.node_id().unwrap(), Availability::Drain).await.unwrap();
    assert_eventually("the drained node to have no tasks", async || {
        ensure!(drained.executor.running().is_empty(), "{} run", drained.executor.running().len());
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 6).await.unwrap();
    assert_eq!(
        paused.executor.running().len(),
        2,
        "a paused node keeps its tasks and gets no new ones"
    );
    assert_eq!(manager.executor.running().len(), 4);
    cluster.shutdown().await;
}
