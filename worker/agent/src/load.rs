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

/// The time of a reading, and the CPU time that each container had used until then.
type Reading = (Instant, BTreeMap<TaskId, Duration>);

/// The measurements of a session. Without tasks, it neither reads nor reports.
#[derive(Default)]
pub(crate) struct LoadMeter {
    tasks: Vec<TaskId>,
    last_reading: Option<Reading>,
    /// The reading in progress. It is spawned, so that a slow one does not delay heartbeats.
    pending: JoinSet<Reading>,
}

impl LoadMeter {
    pub(crate) fn select_tasks(&mut self, request: &wire::MeasureTasks) {
        self.tasks = request.task_ids.iter().filter_map(|id| id.parse().ok()).collect();
        if self.tasks.is_empty() {
            *self = Self::default();
        }
    }

    /// Waits for the next report. Cancel safe.
    pub(crate) async fn next(&mut self, executor: &Arc<dyn Executor>) -> wire::LoadReport {
        while !self.tasks.is_empty() {
            if self.pending.is_empty() {
                let last_reading = self.last_reading.as_ref();
                let due = last_reading.map_or_else(Instant::now, |(at, _)| *at + REPORT_PERIOD);
                let executor = Arc::clone(executor);
                self.pending.spawn(async move {
                    tokio::time::sleep_until(due).await;
                    let times = executor.cpu_times().await;
                    (Instant::now(), times)
                });
            }
            let Some(reading) = self.pending.join_next().await.and_then(joined) else { break };
            let report = self.last_reading.as_ref().map(|last| report(&self.tasks, last, &reading));
            self.last_reading = Some(reading);
            if let Some(report) = report {
                return report;
            }
        }
        std::future::pending().await
    }
}

/// The mean load of each task that is in both readings, in billionths of a CPU.
fn report(tasks: &[TaskId], (start, before): &Reading, (end, after): &Reading) -> wire::LoadReport {
    let elapsed = end.duration_since(*start).as_nanos();
    let load = |task: &TaskId| {
        let used = after.get(task)?.checked_sub(*before.get(task)?)?;
        let nano_cpus = (used.as_nanos() * 1_000_000_000).checked_div(elapsed)?;
        Some((task.to_string(), u64::try_from(nano_cpus).ok()?))
    };
    wire::LoadReport { nano_cpus: tasks.iter().filter_map(load).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_needs_two_readings_of_a_requested_task() {
        let [read_twice, read_once, unselected] = [1, 2, 3].map(TaskId::from_number);
        let start = Instant::now();
        let secs = Duration::from_secs;
        let before = (start, [(read_twice, secs(10)), (unselected, secs(0))].into());
        let times = [read_twice, read_once, unselected].map(|task| (task, secs(11)));
        let after = (start + secs(4), times.into());
        let report = report(&[read_twice, read_once], &before, &after);
        // One second of CPU time in four seconds is a quarter of a CPU.
        assert_eq!(report.nano_cpus, [(read_twice.to_string(), 250_000_000)].into());
    }
}
