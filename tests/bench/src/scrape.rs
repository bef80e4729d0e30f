//! Reading the metrics of a node with 1,000 containers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::Programs;

use crate::client::{Client, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm_with};

const CONTAINERS: u32 = 1000;
const PORT: u16 = 9323;

const RUNS: usize = 10;

/// Longer than the daemon caches metrics, so that each request collects them again.
const PAUSE: Duration = Duration::from_millis(1100);

pub(crate) fn many_containers(programs: &Programs, results: &mut Results) -> Result<()> {
    let size = SwarmSize { managers: 1, workers: 0 };
    let lab = swarm_with(programs, size, &["--metrics-addr", "0.0.0.0:9323"])?;
    let mut client = Client::new(lab.node(0))?;
    client.create(spec_with_replicas("web", CONTAINERS.into()))?;
    client.wait_running("web", CONTAINERS.into())?;
    let mut times = vec![];
    let mut cpu = vec![];
    for _ in 0..RUNS {
        std::thread::sleep(PAUSE);
        let cpu_before = lab.node(0).cpu_time()?;
        let start = Instant::now();
        let metrics = lab.fetch(lab.node(0).address(), PORT, "/metrics")?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
        let used = lab.node(0).cpu_time()?.saturating_sub(cpu_before);
        cpu.push(used.as_secs_f64() * 1000.0);
        let series = metrics.matches("\nswarm_container_memory_bytes{").count();
        ensure!(series == CONTAINERS as usize, "{series} containers have metrics");
    }
    results.add("scrape1000.time", "ms", times);
    results.add("scrape1000.cpu", "ms", cpu);
    Ok(())
}
