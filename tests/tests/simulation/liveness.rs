//! Containers keep running while their machine answers gossip, which does not need its daemon,
//! even if daemons, managers or links fail.

use std::collections::BTreeMap;
use std::time::Duration;

use swarm_tests::simulation::{Loss, Simulation};
use test_machine::short_or_long;
use tokio::time::Instant;
use types::container_spec::{Mount, MountKind};
use types::node::NodeState;
use types::{NodeId, TaskId};

use super::{containers_match_tasks, wait_for_replacements, web_nodes};

const WORKERS: usize = 3;
const REPLICAS: usize = 6;
/// How long containers are watched after a recovery: longer than a new leader waits for nodes.
const OBSERVATION_TIME: Duration = Duration::from_secs(15);

/// Running containers, each with a number that changes if the container is recreated.
type Containers = BTreeMap<(NodeId, TaskId), u32>;

fn containers(cluster: &Simulation) -> Containers {
    let entries = cluster.workers.iter().flat_map(|machine| {
        let running = machine.executor.running().into_iter();
        running.map(|(task, number)| ((machine.node_id, task), number))
    });
    entries.collect()
}

/// A cluster in which all tasks of `web` run, and their containers.
async fn start(managers: usize) -> (Simulation, Containers) {
    let cluster = Simulation::start(managers, WORKERS).await;
    cluster.create_service("web", REPLICAS as u64).await;
    settle(&cluster).await;
    let running = containers(&cluster);
    (cluster, running)
}

async fn settle(cluster: &Simulation) {
    let is_settled = |_: &Simulation| {
        let are_ready = worker_states(cluster) == [NodeState::Ready; WORKERS];
        are_ready && web_nodes(cluster).len() == REPLICAS && containers_match_tasks(cluster)
    };
    cluster.until("all tasks run", is_settled).await;
}

/// Adds a task with a volume to each worker. Replacing such a task would only interrupt it.
async fn add_database(cluster: &Simulation) {
    let volume = Mount {
        kind: MountKind::Volume,
        source: "data-{{.Task.Slot}}".to_owned(),
        target: "/data".into(),
        ..Mount::default()
    };
    cluster.create_service_with_mounts("db", WORKERS as u64, vec![volume]).await;
    cluster.until("the database runs", has_database).await;
}

fn has_database(cluster: &Simulation) -> bool {
    cluster.running("db").len() == WORKERS && containers_match_tasks(cluster)
}

/// States of the workers according to the leader.
fn worker_states(cluster: &Simulation) -> Vec<NodeState> {
    let Some(leader) = cluster.leading_manager() else { return vec![] };
    let store = leader.store().state();
    let nodes = cluster.workers.iter().filter_map(|machine| store.node(machine.node_id));
    nodes.map(|node| node.status.state).collect()
}

/// Lets time pass, and checks that no container is replaced.
async fn assert_stable(cluster: &Simulation, time: Duration, running: &Containers, what: &str) {
    let until = Instant::now() + time;
    while Instant::now() < until {
        assert_eq!(containers(cluster), *running, "{what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn containers_survive_their_daemon() {
    let (mut cluster, _) = start(1).await;
    add_database(&cluster).await;
    let running = containers(&cluster);
    // How long the daemon is off, and the state of its node then. Only long outages disconnect it.
    for (seconds, state) in [
        (5, NodeState::Ready),
        (35, NodeState::Disconnected),
        (short_or_long(90, 600), NodeState::Disconnected),
    ] {
        let what = format!("the daemon is off for {seconds} s");
        cluster.workers[0].kill_daemon();
        assert_stable(&cluster, Duration::from_secs(seconds), &running, &what).await;
        assert_eq!(worker_states(&cluster)[0], state, "{what}");
        assert_eq!(web_nodes(&cluster).len(), REPLICAS, "{what}");
        assert!(has_database(&cluster), "{what}");
        let managers = cluster.addrs();
        cluster.workers[0].restart(managers);
        settle(&cluster).await;
        assert_stable(&cluster, OBSERVATION_TIME, &running, &what).await;
    }
}

#[tokio::test(start_paused = true)]
async fn containers_survive_loss_of_quorum() {
    let (mut cluster, running) = start(3).await;
    for seconds in short_or_long(vec![60], vec![20, 60, 600]) {
        let what = format!("no quorum for {seconds} s");
        for index in [1, 2] {
            cluster.crash(index, Loss::Process); // All its writes reach the disk.
        }
        assert_stable(&cluster, Duration::from_secs(seconds), &running, &what).await;
        for index in [1, 2] {
            cluster.restart(index).await;
        }
        cluster.wait_for_leader().await;
        let elected_at = Instant::now();
        settle(&cluster).await;
        let took = elected_at.elapsed();
        assert!(took < Duration::from_secs(1), "{what}: reconnected after {took:?}");
        assert_stable(&cluster, OBSERVATION_TIME, &running, &what).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_long_separations_of_a_machine_replace_its_containers() {
    let (cluster, running) = start(1).await;
    let separated = cluster.workers[0].node_id;
    let separated_tasks = cluster.workers[0].executor.running().len();
    // Replacements start after 2 s. After a short separation they stop, and the originals remain.
    for (millis, replacements) in [(900, 0), (3_000, separated_tasks), (8_000, separated_tasks)] {
        let what = format!("separated for {millis} ms");
        cluster.network.isolate(separated);
        tokio::time::sleep(Duration::from_millis(millis)).await;
        assert_eq!(containers(&cluster).len(), REPLICAS + replacements, "{what}");
        cluster.network.heal();
        settle(&cluster).await;
        assert_stable(&cluster, OBSERVATION_TIME, &running, &what).await;
    }
    cluster.network.isolate(separated);
    let is_replaced = |_: &Simulation| {
        web_nodes(&cluster).len() == REPLICAS && !web_nodes(&cluster).contains(&separated)
    };
    cluster.until("its tasks are replaced", is_replaced).await;
    let during = containers(&cluster);
    let are_kept = running.iter().all(|(key, number)| during.get(key) == Some(number));
    assert!(are_kept, "the separated machine keeps its containers");
    tokio::time::sleep(Duration::from_secs(50)).await; // Makes it a long separation.
    cluster.network.heal();
    // Once the node is back, each slot has only one container again.
    settle(&cluster).await;
    let mut others = running.iter().filter(|((node, _), _)| *node != separated);
    let after = containers(&cluster);
    assert!(others.all(|(key, number)| after.get(key) == Some(number)));
}

/// The machine fails some time after its daemon.
#[tokio::test(start_paused = true)]
async fn failed_machines_lose_their_tasks_after_their_daemon() {
    let (mut cluster, running) = start(1).await;
    cluster.workers[0].kill_daemon();
    assert_stable(&cluster, Duration::from_secs(60), &running, "the daemon is off").await;
    cluster.workers[0].crash_machine();
    wait_for_replacements(&cluster, cluster.workers[0].node_id, REPLICAS).await;
}

#[tokio::test(start_paused = true)]
async fn database_keeps_running_when_its_node_was_down() {
    let cluster = Simulation::start(1, WORKERS).await;
    add_database(&cluster).await;
    let running = containers(&cluster);
    cluster.network.isolate(cluster.workers[0].node_id);
    assert_stable(&cluster, OBSERVATION_TIME, &running, "the node is cut off").await;
    assert_eq!(worker_states(&cluster)[0], NodeState::Down);
    cluster.network.heal();
    assert_stable(&cluster, OBSERVATION_TIME, &running, "the node is back").await;
    assert!(has_database(&cluster));
}

#[tokio::test(start_paused = true)]
async fn workers_keep_their_tasks_when_the_only_manager_loses_its_link() {
    let (cluster, running) = start(1).await;
    let workers: Vec<NodeId> = cluster.workers.iter().map(|machine| machine.node_id).collect();
    for (seconds, state) in [(45, NodeState::Unknown), (70, NodeState::Down)] {
        let what = format!("no link for {seconds} s");
        cluster.network.partition(&[&workers]);
        assert_stable(&cluster, Duration::from_secs(seconds), &running, &what).await;
        assert_eq!(worker_states(&cluster), [state; WORKERS], "{what}");
        cluster.network.heal();
        settle(&cluster).await;
        // Once the nodes are down, the first one to return may run the replacements for the others.
        if state != NodeState::Down {
            assert_stable(&cluster, OBSERVATION_TIME, &running, &what).await;
        }
    }
}
