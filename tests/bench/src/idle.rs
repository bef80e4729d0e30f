//! Processor time of all processes of three idle managers and three workers.

use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Lab, Node, Programs};

use crate::memory::{MEASURING_TIME, SETTLING_TIME};
use crate::results::Results;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = crate::swarm(programs, crate::SwarmSize { managers: 3, workers: 3 })?;
    results.add("cpu.idle_swarm", "ms_per_s", vec![ms_per_second(&lab)?]);
    Ok(())
}

/// Milliseconds of processor time that all nodes together use per second, once they have settled.
pub(crate) fn ms_per_second(lab: &Lab) -> Result<f64> {
    let used = || -> Result<Duration> { lab.nodes().iter().map(Node::cpu_time).sum() };
    std::thread::sleep(SETTLING_TIME);
    let before = used()?;
    let start = Instant::now();
    std::thread::sleep(MEASURING_TIME);
    let time = used()?.saturating_sub(before);
    Ok(time.div_duration_f64(start.elapsed()) * 1e3)
}
