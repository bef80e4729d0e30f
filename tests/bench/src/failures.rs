//! Time to recover from the failure of the leader or of a worker, and time for a node to join.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::{Lab, Programs};

use crate::client::{Client, is_running, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

/// Number of runs. Each one needs a new swarm.
const RUNS: usize = 3;
/// Replicas of the service whose tasks a failing worker loses.
const REPLICAS: u64 = 12;

/// Timeout of a single write attempt without a leader.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The name of each kind of failure, and whether it is silent. A silent node is unplugged before it
/// is powered off, so its peers see no closed connection and need a timeout.
pub(crate) const FAILURE_KINDS: [(&str, bool); 2] = [("killed", false), ("silent", true)];

pub(crate) fn leader(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, silent) in FAILURE_KINDS {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let mut lab = swarm(programs, SwarmSize { managers: 3, workers: 0 })?;
            wait_ready(&lab, 3)?;
            let leader = leader_of(&lab)?;
            let mut client = Client::new(lab.node((leader + 1) % 3))?;
            client.create(spec_with_replicas("before", 0))?;
            if silent {
                lab.node(leader).unplug()?;
            }
            let start = Instant::now();
            lab.node_mut(leader).power_off();
            let mut attempts = 0;
            client.wait("a write", |client| {
                attempts += 1;
                let spec = spec_with_replicas(&format!("after{attempts}"), 0);
                Ok(client.try_create(spec, WRITE_TIMEOUT).is_ok())
            })?;
            times.push(start.elapsed().as_secs_f64());
        }
        results.add(&format!("failover.{kind}"), "s", times);
    }
    Ok(())
}

pub(crate) fn worker(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, silent) in FAILURE_KINDS {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
            wait_ready(&lab, 3)?;
            let mut client = Client::new(lab.node(0))?;
            client.create(spec_with_replicas("f", REPLICAS))?;
            client.wait_running("f", REPLICAS)?;
            let victim = client.node_id(lab.node(2).name())?;
            if silent {
                lab.node(2).unplug()?;
            }
            let start = Instant::now();
            lab.node_mut(2).power_off();
            client.wait("the replacements", |client| {
                let tasks = client.tasks("f")?;
                let moved = tasks.iter().filter(|task| is_running(task) && task.node_id != victim);
                Ok(moved.count() as u64 >= REPLICAS)
            })?;
            times.push(start.elapsed().as_secs_f64());
        }
        results.add(&format!("nodefail.{kind}"), "s", times);
    }
    Ok(())
}

pub(crate) fn join(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    wait_ready(&lab, 1)?;
    let token = lab.node(0).ctl(&["join-token", "-q", "worker"])?;
    let remote = format!("{}:2377", lab.node(0).address());
    let mut times = Vec::new();
    for run in 0..RUNS * 2 {
        let index = lab.add_node()?;
        lab.node(index).start_daemon()?;
        let mut client = Client::new(lab.node(0))?;
        let start = Instant::now();
        let address = lab.node(index).address().to_string();
        let args = ["join", "--token", token.trim(), "--advertise-addr", &address, &remote];
        lab.node(index).ctl(&args)?;
        // The manager, the workers of earlier runs, and the new worker.
        client.wait("the node to be ready", |client| Ok(client.nodes_ready()? == run + 2))?;
        times.push(start.elapsed().as_secs_f64());
    }
    results.add("join.worker_ready", "s", times);
    Ok(())
}

fn wait_ready(lab: &Lab, count: usize) -> Result<()> {
    let mut client = Client::new(lab.node(0))?;
    client.wait("the nodes to be ready", |client| Ok(client.nodes_ready()? == count))
}

pub(crate) fn leader_of(lab: &Lab) -> Result<usize> {
    let list = ["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"];
    let nodes = lab.node(0).ctl(&list)?;
    let name = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
    let position = lab.nodes().iter().position(|node| Some(node.name()) == name);
    position.with_context(|| format!("no leader in {nodes:?}"))
}
