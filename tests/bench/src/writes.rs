//! Rate of creating services, with one client and with eight.
//!
//! Creating a service needs at least one request and one synced write to a disk. The time for these
//! two yields the highest possible rate, which the results call the *floor*.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Node, Programs};
use proto::control::ListConfigsRequest;

use crate::client::{connect, create_concurrently, single_thread_runtime, spec_with_replicas};
use crate::failures::leader_of;
use crate::results::{Results, milliseconds};
use crate::{SwarmSize, swarm};

/// Services per run.
pub(crate) const SERVICES: usize = 1000;
/// About the size of a stored service.
const SERVICE_BYTES: usize = 512;
/// Repetitions of the synced write and of the empty request, whose times are averaged.
const REPEATS: u32 = 1000;
/// Number of runs. Each one needs a new swarm.
const RUNS: usize = 3;

pub(crate) fn one_manager(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, 1, "store1", results)?;
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let write_time = time_synced_write(lab.node(0))?;
    let request_time = time_empty_request(lab.node(0))?;
    results.add("store1.synced_write", "ms", vec![milliseconds(write_time)]);
    results.add("store1.empty_request", "ms", vec![milliseconds(request_time)]);
    let rate_max = 1.0 / (write_time + request_time).as_secs_f64();
    results.add("store1.floor", "services/s", vec![rate_max]);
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

/// The time to append a service's size to a file on the Raft log's disk, and to sync it.
fn time_synced_write(node: &Node) -> Result<Duration> {
    let mut file = std::fs::File::create(node.state_dir().join("floor"))?;
    let start = Instant::now();
    for _ in 0..REPEATS {
        file.write_all(&[1; SERVICE_BYTES])?;
        file.sync_data()?;
    }
    Ok(start.elapsed() / REPEATS)
}

/// The time of a request for an empty list.
fn time_empty_request(node: &Node) -> Result<Duration> {
    single_thread_runtime()?.block_on(async {
        let control = connect(node.socket()).await?;
        let start = Instant::now();
        for _ in 0..REPEATS {
            control.list_configs(ListConfigsRequest::default()).await?;
        }
        Ok(start.elapsed() / REPEATS)
    })
}

/// Creates the services and returns the rate per second. Without replicas, only the store works.
#[expect(clippy::cast_precision_loss, reason = "a thousand is exact")]
fn create_all(node: &Node, clients: usize) -> Result<f64> {
    let time = create_concurrently(node, clients, SERVICES, |name| spec_with_replicas(name, 0))?;
    Ok(SERVICES as f64 / time.as_secs_f64())
}
