//! Complete managers with Raft, and workers, in simulated time. `Simulation::start` takes the
//! number of managers and the number of workers.

mod boots;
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
/// running. Some tests in submodules have the service `db` besides `web`.
fn containers_match_tasks(cluster: &Simulation) -> bool {
    let tasks = ["web", "db"].into_iter().flat_map(|service| cluster.running(service));
    let expected: BTreeSet<_> = tasks.map(|task| (task.node_id, task.id)).collect();
    let actual = cluster.workers.iter().flat_map(|machine| {
        let containers = machine.executor.running().into_keys();
        containers.map(|task| (Some(machine.node_id), task))
    });
    actual.collect::<BTreeSet<_>>() == expected
}

/// Creates the service `web`, and waits until all its containers run.
async fn run_web(cluster: &Simulation, replicas: usize) {
    cluster.create_service("web", replicas as u64).await;
    let all_run =
        |_: &Simulation| web_nodes(cluster).len() == replicas && containers_match_tasks(cluster);
    cluster.until("all tasks run", all_run).await;
}

/// Waits until all `replicas` of `web` run on other nodes than `lost`.
async fn wait_for_replacements(cluster: &Simulation, lost: NodeId, replicas: usize) {
    let is_replaced = |cluster: &Simulation| {
        let nodes = web_nodes(cluster);
        nodes.len() == replicas && !nodes.contains(&lost) && containers_match_tasks(cluster)
    };
    cluster.until("the tasks of the lost worker are replaced", is_replaced).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_are_replaced_after_loss_of_worker_and_leader() {
    const REPLICAS: usize = 10;
    let mut cluster = Simulation::start(3, 5).await;
    run_web(&cluster, REPLICAS).await;
    let used: BTreeSet<NodeId> = web_nodes(&cluster).into_iter().collect();
    assert_eq!(used.len(), 5, "tasks are spread over all workers");

    cluster.workers[0].crash_machine();
    wait_for_replacements(&cluster, cluster.workers[0].node_id, REPLICAS).await;

    let old_leader = cluster.wait_for_leader().await;
    // Each container has a unique number, so an unchanged number shows that it was not restarted.
    let kept = cluster.workers[2].executor.running();
    cluster.crash(old_leader, Loss::Power); // Its unsynced writes are lost.
    let new_leader = cluster.wait_for_leader().await;
    assert_ne!(new_leader, old_leader);
    cluster.workers[1].crash_machine();
    wait_for_replacements(&cluster, cluster.workers[1].node_id, REPLICAS).await;
    let running = cluster.workers[2].executor.running();
    let is_unaffected = kept.iter().all(|(task, number)| running.get(task) == Some(number));
    assert!(is_unaffected, "other tasks are not affected");

    cluster.restart(old_leader).await;
    let version =
        |index: usize| cluster.managers[index].manager().unwrap().store().state().version();
    let has_caught_up = |_: &Simulation| version(old_leader) == version(new_leader);
    cluster.until("the restarted manager has caught up", has_caught_up).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_worker_keeps_its_containers() {
    const REPLICAS: usize = 4;
    let mut cluster = Simulation::start(1, 2).await;
    run_web(&cluster, REPLICAS).await;
    let containers_before = cluster.workers[0].executor.running();
    let managers = cluster.addrs();
    cluster.workers[0].restart(managers);
    // The new worker reports the end of a task that the previous one had started.
    let ended = *containers_before.keys().next().unwrap();
    let exit_code = 1;
    cluster.workers[0].executor.end(ended, exit_code);
    let is_replaced = |cluster: &Simulation| {
        let tasks = cluster.running("web");
        tasks.len() == REPLICAS
            && tasks.iter().all(|task| task.id != ended)
            && containers_match_tasks(cluster)
    };
    cluster.until("the task is replaced", is_replaced).await;
    let containers_after = cluster.workers[0].executor.running();
    let mut others = containers_before.iter().filter(|(task, _)| **task != ended);
    assert!(others.all(|(task, number)| containers_after.get(task) == Some(number)));
}

#[tokio::test(start_paused = true)]
async fn separated_leader_is_replaced_and_follows_again() {
    let cluster = Simulation::start(3, 1).await;
    let old_leader = cluster.wait_for_leader().await;
    let separated = cluster.managers[old_leader].node_id;
    cluster.network.isolate(separated);
    let has_new_leader =
        |_: &Simulation| cluster.leader().is_some_and(|leader| leader != old_leader);
    cluster.until("the others elect a leader", has_new_leader).await;
    cluster.create_service("web", 2).await;
    cluster.until("the tasks run", |cluster| web_nodes(cluster).len() == 2).await;
    let deposed = cluster.managers[old_leader].manager().unwrap();
    let knows_web = || deposed.store().state().service_by_name("web").is_some();
    assert!(!knows_web());
    cluster.network.heal();
    cluster.until("the separated manager has caught up", |_| knows_web()).await;
}

/// All loops must also become idle without errors.
#[tokio::test(start_paused = true)]
async fn status_contains_every_leader_loop() {
    let cluster = Simulation::start(1, 1).await;
    cluster.create_service("web", 1).await;
    cluster.until("the task runs", |cluster| web_nodes(cluster).len() == 1).await;
    let manager = cluster.managers[0].manager().unwrap();
    let expected: Vec<_> = LOOPS.iter().map(|leader_loop| leader_loop.name).collect();
    let shown: Vec<_> = manager.status().loops.iter().map(|status| status.name).collect();
    assert_eq!(shown, expected);
    let is_idle = |status: &manager::LoopStatus| {
        status.last_run.is_some() && status.lag == 0 && status.queue_length == 0
    };
    let are_idle = |_: &Simulation| manager.status().loops.iter().all(is_idle);
    cluster.until("all loops have processed all changes", are_idle).await;
    let loops = manager.status().loops;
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
