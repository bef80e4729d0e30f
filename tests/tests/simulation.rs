//! Complete managers with Raft in simulated time. `Simulation::start` takes the number of managers
//! and the number of workers.

mod links;
mod liveness;
mod membership;
mod values;

use std::collections::BTreeSet;

use manager::loops::LOOPS;
use raft::MemberState;
use swarm_tests::simulation::{Loss, Simulation};
use types::NodeId;

/// The node of each running task of the service `web`, so one entry per task.
fn web_nodes(cluster: &Simulation) -> Vec<NodeId> {
    let tasks = cluster.running("web");
    tasks.iter().filter_map(|task| task.node_id).collect()
}

/// Whether the containers on the machines are exactly those of the tasks that the managers consider
/// running.
fn has_containers(cluster: &Simulation) -> bool {
    let tasks = ["web", "db"].map(|service| cluster.running(service)).into_iter().flatten();
    let expected: BTreeSet<_> = tasks.map(|task| (task.node_id, task.id)).collect();
    let machines = cluster.workers.iter().flat_map(|machine| {
        let containers = machine.executor.running().into_keys();
        containers.map(|task| (Some(machine.node_id), task))
    });
    machines.collect::<BTreeSet<_>>() == expected
}

/// Waits until all `replicas` of `web` run on other nodes than `lost`.
async fn wait_for_replacements(cluster: &Simulation, lost: NodeId, replicas: usize) {
    let is_replaced = |cluster: &Simulation| {
        let nodes = web_nodes(cluster);
        nodes.len() == replicas && !nodes.contains(&lost) && has_containers(cluster)
    };
    cluster.until("the tasks of the lost worker are replaced", is_replaced).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_are_replaced_after_loss_of_worker_and_leader() {
    let mut cluster = Simulation::start(3, 5).await;
    cluster.create_service("web", 10).await;
    cluster
        .until("all tasks run", |cluster| web_nodes(cluster).len() == 10 && has_containers(cluster))
        .await;
    let used: BTreeSet<NodeId> = web_nodes(&cluster).into_iter().collect();
    assert_eq!(used.len(), 5, "tasks are spread over all workers");

    cluster.workers[0].crash();
    wait_for_replacements(&cluster, cluster.workers[0].node_id, 10).await;

    let old_leader = cluster.wait_for_leader().await;
    // Each container has a unique number, so an unchanged number shows that it was not restarted.
    let kept = cluster.workers[2].executor.running();
    cluster.crash(old_leader, Loss::Power);
    let new_leader = cluster.wait_for_leader().await;
    assert_ne!(new_leader, old_leader);
    cluster.workers[1].crash();
    wait_for_replacements(&cluster, cluster.workers[1].node_id, 10).await;
    let running = cluster.workers[2].executor.running();
    assert!(
        kept.iter().all(|(task, number)| running.get(task) == Some(number)),
        "other tasks are not affected"
    );

    cluster.restart(old_leader).await;
    cluster
        .until("the restarted manager has caught up", |cluster| {
            let version = |index: usize| {
                let manager = cluster.managers[index].manager();
                manager.map(|manager| manager.store().state().version())
            };
            version(old_leader) == version(new_leader)
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn restarted_worker_keeps_its_containers() {
    let mut cluster = Simulation::start(1, 2).await;
    cluster.create_service("web", 4).await;
    cluster
        .until("all tasks run", |cluster| web_nodes(cluster).len() == 4 && has_containers(cluster))
        .await;
    let containers_before = cluster.workers[0].executor.running();
    let managers = cluster.addrs();
    cluster.workers[0].restart(managers);
    // The new worker reports the end of a task that the previous one had started.
    let ended = *containers_before.keys().next().unwrap();
    let exit_code = 1;
    cluster.workers[0].executor.end(ended, exit_code);
    cluster
        .until("the task is replaced", |cluster| {
            let tasks = cluster.running("web");
            tasks.len() == 4 && tasks.iter().all(|task| task.id != ended) && has_containers(cluster)
        })
        .await;
    let containers_after = cluster.workers[0].executor.running();
    let mut others = containers_before.iter().filter(|(task, _)| **task != ended);
    assert!(others.all(|(task, number)| containers_after.get(task) == Some(number)));
}

#[tokio::test(start_paused = true)]
async fn separated_leader_is_replaced_and_follows_again() {
    let cluster = Simulation::start(3, 1).await;
    let old_leader = cluster.wait_for_leader().await;
    let separated = cluster.managers[old_leader].node_id;
    cluster.network.partition(&[&[separated]]);
    cluster
        .until("the others elect a leader", |cluster| {
            cluster.leader().is_some_and(|leader| leader != old_leader)
        })
        .await;
    cluster.create_service("web", 2).await;
    cluster.until("the tasks run", |cluster| web_nodes(cluster).len() == 2).await;
    let old_manager = cluster.managers[old_leader].manager().unwrap();
    assert!(old_manager.store().state().service_by_name("web").is_none());
    cluster.network.partition(&[]);
    cluster
        .until("the separated manager has caught up", |_| {
            old_manager.store().state().service_by_name("web").is_some()
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn status_contains_every_leader_loop() {
    let cluster = Simulation::start(1, 1).await;
    cluster.create_service("web", 1).await;
    cluster.until("the task runs", |cluster| web_nodes(cluster).len() == 1).await;
    let manager = cluster.managers[0].manager().unwrap();
    let names = LOOPS.iter().map(|row| row.name);
    assert!(manager.status().loops.iter().map(|status| status.name).eq(names));
    cluster
        .until("all loops have processed all changes", |_| {
            let loops = manager.status().loops;
            let is_idle = |status: &manager::LoopStatus| {
                status.last_run.is_some() && status.lag == 0 && status.queue_length == 0
            };
            loops.iter().all(is_idle)
        })
        .await;
    let loops: Vec<_> = manager.status().loops;
    let errors: Vec<_> = loops.iter().filter_map(|status| status.last_error.as_ref()).collect();
    assert!(errors.is_empty(), "{errors:?}");
}

#[tokio::test(start_paused = true)]
async fn manager_fails_with_its_background_tasks() {
    let cluster = Simulation::start(1, 0).await;
    let manager = cluster.managers[0].manager().unwrap();
    let front_end = async { panic!("on purpose") };
    manager.tasks().spawn("front end", front_end);
    let reason = "front end panicked".to_owned();
    assert_eq!(manager.ended().await, MemberState::Failed { reason });
}

#[tokio::test(start_paused = true)]
async fn worker_fails_with_its_background_tasks() {
    let cluster = Simulation::start(1, 1).await;
    let worker = cluster.workers[0].worker().unwrap();
    let front_end = async { panic!("on purpose") };
    worker.tasks().spawn("front end", front_end);
    assert_eq!(worker.failed().await, "front end panicked");
}
