//! Reading the metrics of a node with 1,000 containers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::Programs;

use crate::client::{Client, spec_with_replicas};
use crate::results::{Results, milliseconds};
use crate::{SwarmSize, swarm_with};

const CONTAINERS: u64 = 1000;
const PORT: u16 = 9323;
const RUNS: usize = 10;
/// Longer than the daemon caches metrics, so that each request collects them again.
const PAUSE: Duration = Duration::from_millis(1100);

pub(crate) fn many_containers(programs: &Programs, results: &mut Results) -> Result<()> {
    let size = SwarmSize { managers: 1, workers: 0 };
    let lab = swarm_with(programs, size, &["--metrics-addr", &format!("0.0.0.0:{PORT}")])?;
    let mut client = Client::new(lab.node(0))?;
    client.create(spec_with_replicas("web", CONTAINERS))?;
    client.wait_running("web", CONTAINERS)?;
    let mut times_ms = vec![];
    let mut cpu_ms = vec![];
    for _ in 0..RUNS {
        std::thread::sleep(PAUSE);
        let cpu_before = lab.node(0).cpu_time()?;
        let start = Instant::now();
        let metrics = lab.fetch(lab.node(0).address(), PORT, "/metrics")?;
        times_ms.push(milliseconds(start.elapsed()));
        cpu_ms.push(milliseconds(lab.node(0).cpu_time()?.saturating_sub(cpu_before)));
        let series = metrics.matches("\nswarm_container_memory_bytes{").count();
        ensure!(series as u64 == CONTAINERS, "{series} containers have metrics");
    }
    results.add("scrape1000.time", "ms", times_ms);
    results.add("scrape1000.cpu", "ms", cpu_ms);
    Ok(())
}
