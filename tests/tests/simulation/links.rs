//! Managers on slow, lossy and broken links, and with a large state. `Simulation::start` takes the
//! numbers of managers and workers, and `set_quality` the round-trip time and the loss in percent.

use std::sync::Arc;
use std::time::Duration;

use manager::Manager;
use swarm_tests::simulation::{Loss, Simulation};
use test_machine::short_or_long;
use tokio::time::{Instant, sleep};
use types::service::ServiceMode;
use types::{ServiceSpec, TaskState};

const MANAGERS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

/// The manager with this index, which wraps around.
fn manager(cluster: &Simulation, index: usize) -> &Manager {
    cluster.managers[index % MANAGERS].manager().unwrap()
}

fn spec(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_owned(),
        mode: ServiceMode::Replicated { replicas },
        ..ServiceSpec::default()
    };
    Arc::make_mut(&mut spec.task).container.image = "web:1".into();
    spec
}

/// The factors by which slow links extend the Raft timeouts. Each running manager has two: the one
/// that it uses, and the one in its store, where 0 means 1.
fn timeout_factors(cluster: &Simulation) -> Vec<u32> {
    let managers = cluster.managers.iter().filter_map(|machine| machine.manager());
    let factors = managers.map(Manager::status).flat_map(|status| {
        let stored = status.state.cluster().map_or(0, |object| object.timeout_factor);
        [status.raft.timeout_factor, stored.max(1)]
    });
    factors.collect()
}

/// Creates `count` services, named `prefix` and a number, through each manager in turn, and reads
/// each at once through the others.
async fn write_and_read(cluster: &Simulation, prefix: &str, count: usize, pause: Duration) {
    for number in 0..count {
        let name = format!("{prefix}{number}");
        let writer = manager(cluster, number).api();
        writer.create_service(spec(&name, 0)).await.unwrap();
        let read = async |offset: usize| {
            let reader = manager(cluster, number + offset);
            reader.api().catch_up().await.unwrap();
            assert!(reader.store().state().service_by_name(&name).is_some());
        };
        tokio::join!(read(1), read(2));
        sleep(pause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_lossy_links_keep_their_leader() {
    for (round_trip_ms, loss_percent) in [(2, 5), (150, 0), (500, 5)] {
        let case = format!("{round_trip_ms} ms and {loss_percent} % loss");
        let cluster = Simulation::start(MANAGERS, 0).await;
        cluster.network.set_quality(Duration::from_millis(round_trip_ms), loss_percent);
        // The change itself can cause an election.
        sleep(SECOND * 30).await;
        let leader = cluster.wait_for_leader().await;
        let term = manager(&cluster, leader).status().raft.term;
        write_and_read(&cluster, "s", short_or_long(9, 30), SECOND * 5).await;
        let status = manager(&cluster, leader).status().raft;
        assert_eq!((status.is_leader, status.term), (true, term), "{case}");
        // The factor must grow by at least 1 for every 100 ms of round trip.
        let is_enough = |factor: &u32| u64::from(*factor) * 100 > round_trip_ms;
        assert!(timeout_factors(&cluster).iter().all(is_enough), "{case}");

        cluster.network.set_quality(Duration::from_millis(2), 0);
        let is_fast = |cluster: &Simulation| timeout_factors(cluster) == [1; 2 * MANAGERS];
        cluster.until("the timeouts are short again", is_fast).await;
        assert_eq!(manager(&cluster, leader).status().raft.term, term, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn managers_join_and_elect_on_slow_links() {
    let mut cluster = Simulation::start(1, 0).await;
    cluster.network.set_quality(Duration::from_millis(500), 5);
    for _ in 0..2 {
        cluster.add_manager().await;
    }
    let old_leader = cluster.wait_for_leader().await;
    write_and_read(&cluster, "a", 3, SECOND).await;
    cluster.crash(old_leader, Loss::Power);
    assert_ne!(cluster.wait_for_leader().await, old_leader);
}

#[tokio::test(start_paused = true)]
async fn managers_restart_on_links_that_have_become_slow() {
    let mut cluster = Simulation::start(MANAGERS, 0).await;
    for index in 0..MANAGERS {
        cluster.crash(index, Loss::Power);
    }
    cluster.network.set_quality(Duration::from_millis(500), 5);
    for index in 0..MANAGERS {
        cluster.restart(index).await;
    }
    cluster.wait_for_leader().await;
    sleep(SECOND * 10).await; // Further elections can occur until the timeouts have grown.
    write_and_read(&cluster, "b", 3, SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn separated_managers_answer_within_the_election_timeout() {
    // Separate the leader, then a follower. It must refuse each of several writes in time.
    for offset in [0, 1] {
        let cluster = Simulation::start(MANAGERS, 0).await;
        write_and_read(&cluster, "before", 3, Duration::ZERO).await;
        let index = (cluster.wait_for_leader().await + offset) % MANAGERS;
        cluster.network.isolate(cluster.managers[index].node_id);
        let api = manager(&cluster, index).api();
        for number in 0..4 {
            let start = Instant::now();
            assert!(api.create_service(spec(&format!("s{number}"), 0)).await.is_err());
            // The election timeout, plus one heartbeat interval each to notice and confirm it.
            let took = start.elapsed();
            assert!(took.as_millis() <= 1_020, "{offset} {number}: {took:?}");
        }
        let time_without_leader = api.catch_up().await.unwrap_err().age;
        assert!(time_without_leader > SECOND);
    }
}

/// The services have more tasks than fit into one plan. Without workers, all of them stay pending.
#[tokio::test(start_paused = true)]
async fn new_leader_continues_with_a_large_state() {
    const REPLICAS: usize = 3_000;
    let mut cluster = Simulation::start(MANAGERS, 0).await;
    let old_leader = cluster.wait_for_leader().await;
    // Counts the tasks for which the scheduler has recorded why they have no node.
    let explained_tasks = |cluster: &Simulation, index: usize| {
        let state = manager(cluster, index).store().state();
        let tasks = state.tasks().filter(|task| task.status.state == TaskState::Pending);
        tasks.filter(|task| !task.status.err.is_empty()).count()
    };
    let names = ["a", "b", "c", "d"];
    for name in names {
        cluster.create_service(name, REPLICAS as u64).await;
    }
    let term = manager(&cluster, old_leader).status().raft.term;
    cluster.crash(old_leader, Loss::Power);
    let start = Instant::now();
    let api = manager(&cluster, old_leader + 1).api();
    api.create_service(spec("after", 1)).await.unwrap();
    assert!(start.elapsed() < SECOND, "{:?}", start.elapsed());
    let new_leader = cluster.wait_for_leader().await;
    let task_count = names.len() * REPLICAS + 1; // Including that of the service `after`.
    let is_planned = |cluster: &Simulation| explained_tasks(cluster, new_leader) == task_count;
    cluster.until("all tasks are planned", is_planned).await;
    assert_eq!(manager(&cluster, new_leader).status().raft.term, term + 1, "one election only");
}
