//! Rate of creating services, with one client and with eight.

use std::io::Write as _;
use std::time::Instant;

use anyhow::Result;
use harness::{Node, Programs};
use proto::control::ListConfigsRequest;

use crate::client::{connect, creation, spec_with_replicas};
use crate::failures::leader_of;
use crate::results::Results;
use crate::{SwarmSize, swarm};

/// Services per run.
pub(crate) const SERVICES: usize = 1000;

/// Repetitions of a synced write and of an empty request. One of each is the least a write costs.
const REPEATS: u32 = 1000;

/// Number of runs. Each one needs a new swarm.
const RUNS: usize = 3;

pub(crate) fn one_manager(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, 1, "store1", results)?;
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let write = synced_write(lab.node(0))?;
    let request = empty_request(lab.node(0))?;
    results.add("store1.synced_write", "ms", vec![write * 1e3]);
    results.add("store1.empty_request", "ms", vec![request * 1e3]);
    results.add("store1.floor", "services/s", vec![1.0 / (write + request)]);
    Ok(())
}

pub(crate) fn three_managers(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, 3, "store3", results)
}

fn measure(programs: &Programs, managers: usize, name: &str, results: &mut Results) -> Result<()> {
    for (clients, label) in [(1, "create_1_client"), (8, "create_8_clients")] {
        let mut rates = Vec::new();
        for _ in 0..RUNS {
            let lab = swarm(programs, SwarmSize { managers, workers: 0 })?;
            let leader = leader_of(&lab)?;
            rates.push(create_all(lab.node(leader), clients)?);
        }
        results.add(&format!("{name}.{label}"), "services/s", rates);
    }
    Ok(())
}

/// Seconds to append about the size of a service to a file on the Raft log's disk, and to sync it.
fn synced_write(node: &Node) -> Result<f64> {
    let mut file = std::fs::File::create(node.state_dir().join("floor"))?;
    let start = Instant::now();
    for _ in 0..REPEATS {
        file.write_all(&[1; 512])?;
        file.sync_data()?;
    }
    Ok((start.elapsed() / REPEATS).as_secs_f64())
}

/// Seconds for a request for an empty list.
fn empty_request(node: &Node) -> Result<f64> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let control = connect(node.socket()).await?;
        let start = Instant::now();
        for _ in 0..REPEATS {
            control.list_configs(ListConfigsRequest::default()).await?;
        }
        Ok((start.elapsed() / REPEATS).as_secs_f64())
    })
}

/// Creates the services and returns the rate per second.
fn create_all(node: &Node, clients: usize) -> Result<f64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut writers = tokio::task::JoinSet::new();
        let start = Instant::now();
        for client in 0..clients {
            let control = connect(node.socket()).await?;
            writers.spawn(async move {
                for number in (client..SERVICES).step_by(clients) {
                    let request = creation(spec_with_replicas(&format!("s{number}"), 0));
                    control.create_service(request).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(done) = writers.join_next().await {
            done??;
        }
        #[expect(clippy::cast_precision_loss, reason = "a thousand is exact")]
        Ok(SERVICES as f64 / start.elapsed().as_secs_f64())
    })
}
