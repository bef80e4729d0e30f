//! Measures the memory of the node and its tasks, for the scheduler.

use std::sync::Arc;
use std::time::Duration;

use background::joined;
use executor::Executor;
use proto::dispatcher as wire;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::memory::NodeMemory;

/// Interval for reading the free memory. Tasks are only measured for a report.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// A report is due when the free memory has changed by the total divided by this number.
const CHANGE_DIVISOR: u64 = 50;
/// Time after which a report is due anyway: one task can have taken the memory of another.
const REPORT_PERIOD: Duration = Duration::from_mins(1);

/// Produces the reports of one session.
#[derive(Default)]
pub(crate) struct MemoryMeter {
    reported_free_bytes: Option<u64>,
    /// The wait for the next report. It is spawned, so that it does not delay heartbeats.
    pending: JoinSet<wire::MemoryReport>,
}

impl MemoryMeter {
    /// Waits for the next report. Cancel safe.
    pub(crate) async fn next(&mut self, executor: &Arc<dyn Executor>) -> wire::LoadReport {
        if self.pending.is_empty() {
            self.pending.spawn(measure_when_due(Arc::clone(executor), self.reported_free_bytes));
        }
        // The wait is only canceled when the runtime shuts down.
        let Some(report) = self.pending.join_next().await.and_then(joined) else {
            return std::future::pending().await;
        };
        self.reported_free_bytes = Some(report.free_bytes);
        wire::LoadReport { memory: Some(report), ..wire::LoadReport::default() }
    }
}

async fn measure_when_due(
    executor: Arc<dyn Executor>,
    reported: Option<u64>,
) -> wire::MemoryReport {
    let start = Instant::now();
    if reported.is_some() {
        tokio::time::sleep(CHECK_PERIOD).await;
    }
    loop {
        if let Some(NodeMemory { total_bytes, free_bytes }) = executor.node_memory().await
            && (start.elapsed() >= REPORT_PERIOD
                || reported
                    .is_none_or(|old| old.abs_diff(free_bytes) > total_bytes / CHANGE_DIVISOR))
        {
            let tasks = executor.task_memory().await.into_iter();
            let task_bytes = tasks.map(|(task, bytes)| (task.to_string(), bytes)).collect();
            return wire::MemoryReport { total_bytes, free_bytes, task_bytes };
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}
