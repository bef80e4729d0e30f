//! Measures the CPU usage of the tasks that the leader selects, for autoscaling.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use background::joined;
use executor::Executor;
use proto::dispatcher as wire;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::TaskId;
use types::autoscale::REPORT_PERIOD;

const NANO_CPUS_PER_CPU: u128 = 1_000_000_000;

/// The CPU time that each container had used until `at`.
struct Reading {
    at: Instant,
    cpu_times: BTreeMap<TaskId, Duration>,
}

/// Measures the load of tasks during one session.
#[derive(Default)]
pub(crate) struct LoadMeter {
    tasks: Vec<TaskId>,
    last_reading: Option<Reading>,
    /// The reading in progress. It is spawned, so that a slow one does not delay heartbeats.
    pending: JoinSet<Reading>,
}

impl LoadMeter {
    /// Selects the valid IDs in `request`. Without any, it cancels and forgets its readings.
    pub(crate) fn select_tasks(&mut self, request: &wire::MeasureTasks) {
        self.tasks = request.task_ids.iter().filter_map(|id| id.parse().ok()).collect();
        if self.tasks.is_empty() {
            *self = Self::default();
        }
    }

    /// Waits for the next report; forever while no task is selected. Cancel safe.
    pub(crate) async fn next(&mut self, executor: &Arc<dyn Executor>) -> wire::LoadReport {
        while !self.tasks.is_empty() {
            if self.pending.is_empty() {
                let last_reading = self.last_reading.as_ref();
                let due = last_reading.map_or_else(Instant::now, |last| last.at + REPORT_PERIOD);
                let executor = Arc::clone(executor);
                self.pending.spawn(async move {
                    tokio::time::sleep_until(due).await;
                    let cpu_times = executor.cpu_times().await;
                    Reading { at: Instant::now(), cpu_times }
                });
            }
            // A reading only lacks a result if it was canceled, as when the runtime shuts down.
            let Some(reading) = self.pending.join_next().await.and_then(joined) else { break };
            let previous = self.last_reading.take();
            let current = self.last_reading.insert(reading);
            if let Some(previous) = previous {
                return compare(&self.tasks, &previous, current);
            }
        }
        std::future::pending().await
    }
}

/// The mean load of each task that is in both readings, in billionths of a CPU.
fn compare(tasks: &[TaskId], before: &Reading, after: &Reading) -> wire::LoadReport {
    let elapsed = after.at.duration_since(before.at).as_nanos();
    let load = |task: &TaskId| {
        let used = after.cpu_times.get(task)?.checked_sub(*before.cpu_times.get(task)?)?;
        let nano_cpus = (used.as_nanos() * NANO_CPUS_PER_CPU).checked_div(elapsed)?;
        Some((task.to_string(), u64::try_from(nano_cpus).ok()?))
    };
    wire::LoadReport { nano_cpus: tasks.iter().filter_map(load).collect(), memory: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_needs_two_readings_of_a_requested_task() {
        let [read_twice, read_once, unselected] = [1, 2, 3].map(TaskId::from_number);
        let start = Instant::now();
        let secs = Duration::from_secs;
        let first_times = [(read_twice, secs(10)), (unselected, secs(0))];
        let later_times = [read_twice, read_once, unselected].map(|task| (task, secs(11)));
        let before = Reading { at: start, cpu_times: first_times.into() };
        let after = Reading { at: start + secs(4), cpu_times: later_times.into() };
        let report = compare(&[read_twice, read_once], &before, &after);
        // One second of CPU time in four seconds is a quarter of a CPU.
        assert_eq!(report.nano_cpus, [(read_twice.to_string(), 250_000_000)].into());
    }
}
