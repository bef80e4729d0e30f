//! Complete managers under load: 1,000 agents, 300,000 tasks, and reads through other managers.
#![allow(clippy::cast_precision_loss, reason = "counts are far below 2^52")]

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Lab, Programs};
use proto::control::GetServiceRequest;
use swarm_tests::simulation::Simulation;
use types::node::NodeState;

use crate::client::{Client, connect, create_request, spec_with_replicas};
use crate::failures::leader_of;
use crate::memory::daemon_mib;
use crate::results::Results;
use crate::{SwarmSize, swarm};

const AGENTS: usize = 1_000;
const AGENT_TASKS: usize = 20_000;
const START_TIMEOUT: Duration = Duration::from_secs(300);
const MANAGERS: usize = 3;
const FAILOVER_SERVICES: usize = 30;
const TASKS_PER_SERVICE: usize = 10_000;
/// Each check whether the nodes are idle observes them for this time.
const IDLE_WINDOW: Duration = Duration::from_millis(200);
const IDLE_CHECKS_MAX: usize = 600;
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Time after the failover during which further elections are still counted.
const ELECTION_WINDOW: Duration = Duration::from_secs(15);

/// Measures the time until 20,000 tasks run on complete agents with simulated containers.
pub(crate) fn agents(_: &Programs, results: &mut Results) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let cluster = Simulation::start(1, AGENTS).await;
        let store = cluster.managers[0].manager().context("it runs")?.store();
        let are_ready = |_: &Simulation| {
            let state = store.state();
            let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
            ready.count() == AGENTS
        };
        cluster.until("all nodes are ready", are_ready).await;
        let start = Instant::now();
        cluster.create_service("web", AGENT_TASKS as u64).await;
        while cluster.running("web").len() < AGENT_TASKS {
            ensure!(start.elapsed() < START_TIMEOUT, "tasks do not run");
            tokio::time::sleep(POLL_PAUSE).await;
        }
        results.add("agents1000.tasks20000", "s", vec![start.elapsed().as_secs_f64()]);
        Ok(())
    })
}

/// Measures the failover of three managers that store 300,000 tasks, none of which has a node.
pub(crate) fn failover(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: MANAGERS, workers: 0 })?;
    let mut client = Client::new(lab.node(0))?;
    for number in 0..FAILOVER_SERVICES {
        let mut spec = spec_with_replicas(&format!("s{number}"), TASKS_PER_SERVICE as u64);
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints = vec!["node.labels.zone==none".to_owned()]; // No node matches.
        client.create(spec)?;
        wait_until_idle(&lab)?;
    }
    let last_service = format!("s{}", FAILOVER_SERVICES - 1);
    ensure!(client.tasks(&last_service)?.len() == TASKS_PER_SERVICE, "tasks are missing");
    let leader = leader_of(&lab)?;
    results.add("tasks300000.memory", "MiB", vec![daemon_mib(lab.node(leader))?]);
    // Three busy daemons on one machine answer late, so Raft stretches its timeouts for some
    // seconds. That would lengthen the failover, so wait until they are back to normal.
    for node in lab.nodes() {
        let factor = || node.ctl(&["info", "--format", "{{.Swarm.RaftTimeoutFactor}}"]);
        harness::eventually("the timeouts of a LAN", || Ok(factor()?.trim() == "1"))?;
    }
    let survivors = [1, 2].map(|offset| (leader + offset) % MANAGERS);
    let count_elections = |lab: &Lab| {
        let logs = survivors.map(|index| lab.node(index).log_tail(usize::MAX));
        logs.concat().matches("became leader").count()
    };
    let elections_before = count_elections(&lab);
    let mut survivor = Client::new(lab.node(survivors[0]))?;
    let start = Instant::now();
    let mut tries = 0;
    lab.node_mut(leader).power_off();
    survivor.wait("a write", |client| {
        tries += 1; // A write that has failed may still have created the service with its name.
        Ok(client.create(spec_with_replicas(&format!("after{tries}"), 0)).is_ok())
    })?;
    results.add("tasks300000.failover", "s", vec![start.elapsed().as_secs_f64()]);
    std::thread::sleep(ELECTION_WINDOW);
    let leaders = (count_elections(&lab) - elections_before) as f64;
    results.add("tasks300000.new_leaders", "leaders", vec![leaders]);
    Ok(())
}

/// Waits until all nodes together use less than a quarter of a core.
fn wait_until_idle(lab: &Lab) -> Result<()> {
    let used = || lab.nodes().iter().map(|node| node.cpu_time()).sum::<Result<Duration>>();
    for _ in 0..IDLE_CHECKS_MAX {
        let before = used()?;
        std::thread::sleep(IDLE_WINDOW);
        if used()?.saturating_sub(before) < IDLE_WINDOW / 4 {
            return Ok(());
        }
    }
    anyhow::bail!("the managers stay busy")
}

/// Creates 10,000 services, and reads each at once through both other managers.
pub(crate) fn reads(programs: &Programs, results: &mut Results) -> Result<()> {
    const CLIENTS: usize = 9;
    const SERVICES: usize = 10_000;
    let lab = swarm(programs, SwarmSize { managers: MANAGERS, workers: 0 })?;
    let run_client = async |client_index: usize| {
        let socket = |offset: usize| lab.node((client_index + offset) % MANAGERS).socket();
        let writer = connect(socket(0)).await?;
        let mut readers = [connect(socket(1)).await?, connect(socket(2)).await?];
        let mut missing = 0;
        for number in (client_index..SERVICES).step_by(CLIENTS) {
            let key = format!("s{number}");
            writer.create_service(create_request(spec_with_replicas(&key, 0))).await?;
            for reader in &mut readers {
                let request = GetServiceRequest { key: key.clone() };
                missing += u32::from(reader.get_service(request).await.is_err());
            }
        }
        anyhow::Ok(missing)
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let start = Instant::now();
    let clients = futures::future::try_join_all((0..CLIENTS).map(run_client));
    let missing_total: u32 = runtime.block_on(clients)?.into_iter().sum();
    let rate = SERVICES as f64 / start.elapsed().as_secs_f64();
    results.add("reads.written_and_read_twice", "services/s", vec![rate]);
    results.add("reads.missing", "services", vec![missing_total.into()]);
    Ok(())
}
