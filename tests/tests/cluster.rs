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
use proto::control::ServiceLogsRequest;
use proto::logs;
use swarm_tests::cluster::{Cluster, assert_eventually};
use types::node::Availability;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_can_be_created_scaled_and_observed_through_every_manager() {
    let cluster = Cluster::new().managers(3).workers(2).start().await.unwrap();
    let (managers, workers) = cluster.machines.split_at(3);
    managers[1].create_service("web", 5).await.unwrap();
    let tasks = cluster.wait_for_tasks("web", 5).await.unwrap();
    let nodes: BTreeSet<_> = tasks.iter().filter_map(|task| task.node_id).collect();
    assert_eq!(nodes.len(), 5, "spread evenly");
    managers[2].scale("web", 10).await.unwrap();
    cluster.wait_for_tasks("web", 10).await.unwrap();
    for machine in &cluster.machines {
        assert_eq!(machine.executor.running().len(), 2, "{}", machine.name);
    }

    // A task that ends is replaced.
    let ended_task = *workers[1].executor.running().keys().next().unwrap();
    let exit_code = 1;
    workers[1].executor.end(ended_task, exit_code);
    assert_eventually("the replacement", async || {
        let tasks = cluster.wait_for_tasks("web", 10).await?;
        ensure!(tasks.iter().all(|task| task.id != ended_task), "the ended task is listed");
        Ok(())
    })
    .await;

    // Logs are available on any manager. Each simulated container logs one line.
    for machine in managers {
        let request = ServiceLogsRequest {
            keys: vec!["web".to_owned()],
            options: Some(logs::LogOptions::default()),
        };
        let mut batches = machine.control().await.unwrap().service_logs(request).await.unwrap();
        let mut line_count = 0;
        while let Some(batch) = batches.message().await.unwrap() {
            assert_eq!(batch.incomplete, Vec::<String>::new(), "through {}", machine.name);
            line_count += batch.lines.len();
        }
        assert!(line_count >= 10, "{line_count} lines through {}", machine.name);
    }

    // A worker does not serve the control API.
    let refused = workers[0].view_as_manager().await.unwrap_err().to_string();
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
        let running = drained.executor.running();
        ensure!(running.is_empty(), "it still runs {running:?}");
        Ok(())
    })
    .await;
    cluster.wait_for_tasks("web", 6).await.unwrap();
    assert_eq!(paused.executor.running().len(), 2, "it keeps its tasks and gets no new ones");
    assert_eq!(manager.executor.running().len(), 4, "its own two, and those of the drained node");
    cluster.shutdown().await;
}
