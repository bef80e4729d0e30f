//! Memory and CPU time of an idle manager, without tasks and with 100 tasks.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Node, Programs};

use crate::client::{Client, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

pub(crate) const MEASURING_TIME: Duration = Duration::from_secs(10);

/// Waiting time until the daemon is idle.
pub(crate) const SETTLING_TIME: Duration = Duration::from_secs(3);

pub(crate) fn idle_and_loaded(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    measure(node, "idle_manager", |name, unit, runs| results.add(name, unit, runs))?;
    let mut client = Client::new(node)?;
    client.create(spec_with_replicas("m", 100))?;
    client.wait_running("m", 100)?;
    measure(node, "tasks100", |name, unit, runs| results.add(name, unit, runs))
}

/// Measures idle processor time, and the proportional set size of all programs and containers.
pub(crate) fn measure(
    node: &Node,
    name: &str,
    mut add: impl FnMut(&str, &str, Vec<f64>),
) -> Result<()> {
    std::thread::sleep(SETTLING_TIME);
    add(&format!("cpu.{name}"), "percent_of_a_core", vec![idle_cpu_percent(node)?]);
    let mut kib = node.memory_by_program()?;
    // This is the lab's init process, not a part of the measured engine.
    kib.remove("node-init");
    eprintln!("# KiB: {kib:?}");
    add(&format!("memory.{name}"), "MiB", vec![mib(kib.values().sum())]);
    Ok(())
}

pub(crate) fn idle_cpu_percent(node: &Node) -> Result<f64> {
    let before = node.cpu_time()?;
    std::thread::sleep(MEASURING_TIME);
    let used = node.cpu_time()?.saturating_sub(before);
    Ok(used.as_secs_f64() / MEASURING_TIME.as_secs_f64() * 100.0)
}

pub(crate) fn daemon_mib(node: &Node) -> Result<f64> {
    let pid = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
    Ok(mib(node.memory_kib(pid)?))
}

/// Memory of the daemon without the pages of files.
pub(crate) fn anonymous_mib(node: &Node) -> Result<f64> {
    Ok(mib(crate::images::memory_kib(node, "RssAnon")?))
}

pub(crate) fn mib(kib: u64) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "memory sizes are far below 2^52")]
    let kib = kib as f64;
    kib / 1024.0
}
