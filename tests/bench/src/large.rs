//! Whole managers under load: 1,000 agents, 300,000 tasks, and reads through other managers.
#![allow(clippy::cast_precision_loss, reason = "counts are far below 2^52")]

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Lab, Programs};
use proto::control::GetServiceRequest;
use swarm_tests::simulation::Simulation;
use types::node::NodeState;

use crate::client::{Client, connect, creation, spec_with_replicas};
use crate::failures::leader_of;
use crate::memory::daemon_mib;
use crate::results::Results;
use crate::{SwarmSize, swarm};

const AGENTS: usize = 1_000;
const IDLE_CHECKS_MAX: usize = 600;
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Time after the failover during which further elections are still counted.
const ELECTION_WINDOW: Duration = Duration::from_secs(15);

/// A manager and complete agents with simulated containers, in this process.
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
        cluster.create_service("web", 20_000).await;
        while cluster.running("web").len() < 20_000 {
            ensure!(start.elapsed().as_secs() < 300, "tasks do not run");
            tokio::time::sleep(POLL_PAUSE).await;
        }
        let took = start.elapsed().as_secs_f64();
        results.add("agents1000.tasks20000", "s", vec![took]);
        Ok(())
    })
}

/// Measures the failover of three managers that store 300,000 tasks, none of which has a node.
pub(crate) fn failover(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: 3, workers: 0 })?;
    let mut client = Client::new(lab.node(0))?;
    for number in 0..30 {
        let mut spec = spec_with_replicas(&format!("s{number}"), 10_000);
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints = vec!["node.labels.zone==none".to_owned()];
        client.create(spec)?;
        wait_until_idle(&lab)?;
    }
    ensure!(client.tasks("s29")?.len() == 10_000, "tasks are missing");
    let leader = leader_of(&lab)?;
    results.add("tasks300000.memory", "MiB", vec![daemon_mib(lab.node(leader))?]);
    // Three busy daemons on one machine answer late, so Raft stretches its timeouts for some
    // seconds. That would lengthen the failover, so wait until they are back to normal.
    for node in lab.nodes() {
        let factor = || node.ctl(&["info", "--format", "{{.Swarm.RaftTimeoutFactor}}"]);
        harness::eventually("the timeouts of a LAN", || Ok(factor()?.trim() == "1"))?;
    }
    let survivors = [1, 2].map(|step| (leader + step) % 3);
    let elections = |lab: &Lab| {
        let logs = survivors.map(|index| lab.node(index).log_tail(usize::MAX));
        logs.concat().matches("became leader").count()
    };
    let before = elections(&lab);
    let mut client = Client::new(lab.node(survivors[0]))?;
    let start = Instant::now();
    let mut tries = 0;
    lab.node_mut(leader).power_off();
    client.wait("a write", |client| {
        tries += 1;
        Ok(client.create(spec_with_replicas(&format!("after{tries}"), 0)).is_ok())
    })?;
    results.add("tasks300000.failover", "s", vec![start.elapsed().as_secs_f64()]);
    std::thread::sleep(ELECTION_WINDOW);
    let leaders = (elections(&lab) - before) as f64;
    results.add("tasks300000.new_leaders", "leaders", vec![leaders]);
    Ok(())
}

/// Waits until all nodes together use less than a quarter of a core.
fn wait_until_idle(lab: &Lab) -> Result<()> {
    let used = || lab.nodes().iter().map(|node| node.cpu_time()).sum::<Result<Duration>>();
    for _ in 0..IDLE_CHECKS_MAX {
        let before = used()?;
        std::thread::sleep(POLL_PAUSE * 2);
        if used()?.saturating_sub(before) < POLL_PAUSE / 2 {
            return Ok(());
        }
    }
    anyhow::bail!("the managers stay busy")
}

/// Creates 10,000 services, and reads each at once through both other managers.
pub(crate) fn reads(programs: &Programs, results: &mut Results) -> Result<()> {
    const CLIENTS: usize = 9;
    let lab = swarm(programs, SwarmSize { managers: 3, workers: 0 })?;
    let run_client = async |client: usize| {
        let socket = |step: usize| lab.node((client + step) % 3).socket();
        let writer = connect(socket(0)).await?;
        let mut readers = [connect(socket(1)).await?, connect(socket(2)).await?];
        let mut missing = 0;
        for number in (client..10_000).step_by(CLIENTS) {
            let key = format!("s{number}");
            writer.create_service(creation(spec_with_replicas(&key, 0))).await?;
            for reader in &mut readers {
                let request = GetServiceRequest { key: key.clone() };
                missing += u32::from(reader.get_service(request).await.is_err());
            }
        }
        anyhow::Ok(missing)
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let start = Instant::now();
    let missing = runtime.block_on(futures::future::try_join_all((0..CLIENTS).map(run_client)))?;
    let rate = 10_000.0 / start.elapsed().as_secs_f64();
    results.add("reads.written_and_read_twice", "services/s", vec![rate]);
    results.add("reads.missing", "services", vec![missing.into_iter().sum::<u32>().into()]);
    Ok(())
}
