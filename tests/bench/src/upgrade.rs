//! Writes while all managers are restarted one after the other, as in an upgrade.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Lab, Node, Programs, Signal, wait_for};

use crate::client::{Client, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const MANAGERS: usize = 3;
/// Number of upgrades of all managers.
const RUNS: usize = 5;
/// Pause between two writes of a client.
const PAUSE: Duration = Duration::from_millis(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Measures the longest time without a successful write through a manager that keeps running.
pub(crate) fn rolling_restart(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: MANAGERS, workers: 0 })?;
    wait_reachable(&lab, 0)?;
    let mut gaps = vec![];
    let mut failures = vec![];
    for run in 0..RUNS {
        let mut total = Writes::default();
        for node in 0..MANAGERS {
            let writes = during_restart(&lab, node, run)?;
            eprintln!("# manager {node}: {writes:?}");
            total = total.merge(writes);
        }
        gaps.push(total.longest_gap.as_secs_f64() * 1000.0);
        failures.push(f64::from(total.failed));
    }
    results.add("upgrade.write_gap", "ms", gaps);
    results.add("upgrade.failed_writes", "writes", failures);
    Ok(())
}

/// Writes of clients during a restart.
#[derive(Clone, Copy, Debug, Default)]
struct Writes {
    successful: u32,
    failed: u32,
    longest_gap: Duration,
}

impl Writes {
    fn merge(self, other: Self) -> Self {
        Self {
            successful: self.successful + other.successful,
            failed: self.failed + other.failed,
            longest_gap: self.longest_gap.max(other.longest_gap),
        }
    }
}

/// Restarts a manager while a client of each other manager writes. `run` makes the names unique.
fn during_restart(lab: &Lab, node: usize, run: usize) -> Result<Writes> {
    let is_over = AtomicBool::new(false);
    let others = (0..MANAGERS).filter(|other| *other != node);
    std::thread::scope(|scope| {
        let mut writers = vec![];
        for other in others {
            let is_over = &is_over;
            let prefix = format!("w{run}-{node}-{other}");
            writers.push(scope.spawn(move || write(lab.node(other), &prefix, is_over)));
        }
        let restarted = lab
            .node(node)
            .stop_daemon(Signal::TERM)
            .and_then(|()| lab.node(node).start_daemon())
            .and_then(|_| wait_reachable(lab, node));
        is_over.store(true, Ordering::Relaxed);
        let mut total = Writes::default();
        for writer in writers {
            total = total.merge(writer.join().expect("a writer does not panic")?);
        }
        restarted.map(|()| total)
    })
}

/// Creates services one after the other until `is_over` is set.
fn write(node: &Node, prefix: &str, is_over: &AtomicBool) -> Result<Writes> {
    let mut client = Client::new(node)?;
    let mut writes = Writes::default();
    client.create(spec_with_replicas(&format!("{prefix}-first"), 0))?;
    let mut last_success = Instant::now();
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        number += 1;
        let spec = spec_with_replicas(&format!("{prefix}-{number}"), 0);
        match client.create_within(spec, WRITE_TIMEOUT) {
            Ok(()) => {
                writes.successful += 1;
                writes.longest_gap = writes.longest_gap.max(last_success.elapsed());
                last_success = Instant::now();
            }
            Err(error) => {
                eprintln!("# {prefix}-{number}: {error:#}");
                writes.failed += 1;
            }
        }
        std::thread::sleep(PAUSE);
    }
    writes.longest_gap = writes.longest_gap.max(last_success.elapsed());
    Ok(writes)
}

/// Waits until a manager has joined the Raft group, and lists all others as reachable.
fn wait_reachable(lab: &Lab, node: usize) -> Result<()> {
    wait_for("all managers to be reachable", || {
        let list = ["node", "ls", "--format", "{{.ManagerStatus}}"];
        let list = lab.node(node).ctl(&list)?;
        let is_ready = |status: &str| matches!(status, "Leader" | "Reachable");
        let ready = list.lines().filter(|status| is_ready(status)).count();
        Ok(if ready == MANAGERS { Ok(()) } else { Err(list) })
    })
}
