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
    let service = "m";
    client.create(spec_with_replicas(service, 100))?;
    client.wait_running(service, 100)?;
    measure(node, "tasks100", |name, unit, runs| results.add(name, unit, runs))
}

/// Measures idle processor time, and the proportional set size of all programs and containers.
pub(crate) fn measure(
    node: &Node,
    name: &str,
    mut add: impl FnMut(&str, &str, Vec<f64>),
) -> Result<()> {
    std::thread::sleep(SETTLING_TIME);
    let cpu_percent = cpu_percent_during(node, MEASURING_TIME)?;
    add(&format!("cpu.{name}"), "percent_of_a_core", vec![cpu_percent]);
    let mut kib = node.memory_by_program()?;
    kib.remove("node-init"); // This is the lab's init process, not a part of the measured engine.
    eprintln!("# KiB: {kib:?}");
    add(&format!("memory.{name}"), "MiB", vec![mib(kib.values().sum())]);
    Ok(())
}

/// Sleeps for `duration`, and returns how many percent of a core the node has used meanwhile.
pub(crate) fn cpu_percent_during(node: &Node, duration: Duration) -> Result<f64> {
    let before = node.cpu_time()?;
    std::thread::sleep(duration);
    let used = node.cpu_time()?.saturating_sub(before);
    Ok(used.as_secs_f64() / duration.as_secs_f64() * 100.0)
}

pub(crate) fn daemon_mib(node: &Node) -> Result<f64> {
    let pid = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
    Ok(mib(node.memory_kib(pid)?))
}

/// Memory of the daemon without the pages of files.
pub(crate) fn anonymous_mib(node: &Node) -> Result<f64> {
    Ok(mib(crate::images::memory_kib(node, "RssAnon")?))
}

#[expect(clippy::cast_precision_loss, reason = "memory sizes are far below 2^52")]
pub(crate) fn mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}
