//! Containers keep running while their machine answers, even if daemons, managers or links fail.
//!
//! `web_nodes` lists the node of each running task of `web`. `has_containers` holds if the
//! containers on the machines match the running tasks. `kill` ends a daemon, `crash` its machine.

use std::collections::BTreeMap;
use std::time::Duration;

use swarm_tests::simulation::{Loss, Simulation};
use test_machine::short_or_long;
use tokio::time::Instant;
use types::container_spec::{Mount, MountKind};
use types::node::NodeState;
use types::{NodeId, TaskId};

use super::{has_containers, wait_for_replacements, web_nodes};

const REPLICAS: usize = 6;
/// How long containers are watched after a recovery: longer than a new leader waits for nodes.
const OBSERVATION_TIME: Duration = Duration::from_secs(15);

/// Running containers, each with a number that is unique on its node.
type Containers = BTreeMap<(NodeId, TaskId), u32>;

fn containers(cluster: &Simulation) -> Containers {
    let machines = cluster.workers.iter().flat_map(|machine| {
        let running = machine.executor.running().into_iter();
        running.map(|(task, number)| ((machine.node_id, task), number))
    });
    machines.collect()
}

/// A cluster with three workers in which all tasks of `web` run, and their containers.
async fn start(managers: usize) -> (Simulation, Containers) {
    let cluster = Simulation::start(managers, 3).await;
    cluster.create_service("web", REPLICAS as u64).await;
    settle(&cluster).await;
    let running = containers(&cluster);
    (cluster, running)
}

async fn settle(cluster: &Simulation) {
    cluster
        .until("all tasks run", |cluster| {
            web_nodes(cluster).len() == REPLICAS
                && has_containers(cluster)
                && states(cluster) == [NodeState::Ready; 3]
        })
        .await;
}

/// States of the workers according to the leader.
fn states(cluster: &Simulation) -> Vec<NodeState> {
    let leader = cluster.leader().and_then(|index| cluster.managers[index].manager());
    let state = leader.map(|leader| leader.store().state());
    let node = |id| Some(state.as_ref()?.node(id)?.status.state);
    let workers = cluster.workers.iter();
    workers.filter_map(|machine| node(machine.node_id)).collect()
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
    // Tasks with a volume cannot run elsewhere: replacing them would only stop the service.
    let volume = Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".into(),
        ..Mount::default()
    };
    cluster.create_service_with("db", 3, vec![volume]).await;
    let has_database =
        |cluster: &Simulation| cluster.running("db").len() == 3 && has_containers(cluster);
    cluster.until("the database runs", has_database).await;
    let running = containers(&cluster);
    // How long the daemon is off, and the state of its node after that time.
    for (seconds, state) in [
        (5, NodeState::Ready),
        (35, NodeState::Disconnected),
        (short_or_long(90, 600), NodeState::Disconnected),
    ] {
        let what = format!("the daemon is off for {seconds} s");
        cluster.workers[0].kill();
        assert_stable(&cluster, Duration::from_secs(seconds), &running, &what).await;
        assert_eq!(states(&cluster)[0], state, "{what}");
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
            cluster.crash(index, Loss::Process);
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
    // After a short separation, any replacements stop again and the original containers remain.
    for (millis, replacements) in [(900, 0), (3_000, separated_tasks), (8_000, separated_tasks)] {
        let what = format!("separated for {millis} ms");
        cluster.network.partition(&[&[separated]]);
        tokio::time::sleep(Duration::from_millis(millis)).await;
        assert_eq!(containers(&cluster).len(), REPLICAS + replacements, "{what}");
        cluster.network.partition(&[]);
        settle(&cluster).await;
        assert_stable(&cluster, OBSERVATION_TIME, &running, &what).await;
    }
    cluster.network.partition(&[&[separated]]);
    cluster
        .until("its tasks are replaced", |cluster| {
            web_nodes(cluster).len() == REPLICAS && !web_nodes(cluster).contains(&separated)
        })
        .await;
    let all = containers(&cluster);
    assert!(running.iter().all(|(key, number)| all.get(key) == Some(number)), "its containers run");
    tokio::time::sleep(Duration::from_secs(50)).await;
    cluster.network.partition(&[]);
    // Once the node is back, each slot has only one container again.
    settle(&cluster).await;
    let mut others = running.iter().filter(|((node, _), _)| *node != separated);
    let all = containers(&cluster);
    assert!(others.all(|(key, number)| all.get(key) == Some(number)));
}

#[tokio::test(start_paused = true)]
async fn failed_machines_lose_their_tasks_after_their_daemon() {
    let (mut cluster, running) = start(1).await;
    cluster.workers[0].kill();
    assert_stable(&cluster, Duration::from_secs(60), &running, "the daemon is off").await;
    cluster.workers[0].crash();
    wait_for_replacements(&cluster, cluster.workers[0].node_id, REPLICAS).await;
}
