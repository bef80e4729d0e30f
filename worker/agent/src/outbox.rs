//! Statuses on their way to the managers: the latest of each task, kept until they acknowledge it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;
use types::{TaskId, TaskStatus};

pub(crate) const BATCH_REPORTS_MAX: usize = 1024;

/// Shared by the task runners and the session.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    wake: Notify,
}

impl Outbox {
    /// Queues the latest status of a task, replacing an earlier one.
    pub(crate) fn put(&self, task: TaskId, status: TaskStatus) {
        self.queue.lock().pending.insert(task, status);
        self.wake.notify_one();
    }

    pub(crate) fn forget(&self, task: TaskId) {
        self.queue.lock().pending.remove(&task);
    }

    /// Returns the next batch after the previous one was acknowledged. Cancel safe.
    pub(crate) async fn next(&self) -> Batch {
        loop {
            if let Some(batch) = self.queue.lock().take() {
                return batch;
            }
            self.wake.notified().await;
        }
    }

    /// Records that the managers have stored this batch, so that the next one can be sent.
    pub(crate) fn acknowledge(&self, sequence: u64) {
        self.queue.lock().acknowledge(sequence);
        self.wake.notify_one();
    }

    /// Queues the unacknowledged statuses again for a new session, unless newer ones exist.
    pub(crate) fn resend(&self) {
        self.queue.lock().resend();
        self.wake.notify_one();
    }
}

/// Statuses that are sent together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    /// Number that the acknowledgment contains.
    pub(crate) sequence: u64,
    pub(crate) reports: Vec<(TaskId, TaskStatus)>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Number of the last batch.
    sequence: u64,
    pending: BTreeMap<TaskId, TaskStatus>,
    in_flight: Option<Batch>,
}

impl Queue {
    /// Takes the next batch, unless one is in flight. In the meantime newer statuses replace older
    /// ones, so a slow manager receives fewer reports and does not fall behind.
    fn take(&mut self) -> Option<Batch> {
        if self.in_flight.is_some() || self.pending.is_empty() {
            return None;
        }
        self.sequence += 1;
        let pending = std::iter::from_fn(|| self.pending.pop_first());
        let reports = pending.take(BATCH_REPORTS_MAX).collect();
        let batch = Batch { sequence: self.sequence, reports };
        self.in_flight = Some(batch.clone());
        Some(batch)
    }

    fn acknowledge(&mut self, sequence: u64) {
        self.in_flight.take_if(|batch| batch.sequence == sequence);
    }

    fn resend(&mut self) {
        for (task, status) in self.in_flight.take().into_iter().flat_map(|batch| batch.reports) {
            self.pending.entry(task).or_insert(status);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::TaskState;

    use super::*;

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus { state, ..TaskStatus::default() }
    }

    fn task(number: u128) -> TaskId {
        TaskId::from_number(number)
    }

    #[test]
    fn statuses_coalesce_while_a_batch_is_in_transit() {
        let mut queue = Queue::default();
        assert_eq!(queue.take(), None);
        queue.pending.insert(task(1), status(TaskState::Accepted));
        let first = queue.take().unwrap();
        queue.pending.insert(task(1), status(TaskState::Preparing));
        queue.pending.insert(task(1), status(TaskState::Running));
        queue.pending.insert(task(2), status(TaskState::Running));
        assert_eq!(queue.take(), None, "one batch at a time");
        queue.acknowledge(first.sequence + 1);
        assert_eq!(queue.take(), None, "other acknowledgments are ignored");
        queue.acknowledge(first.sequence);
        let second = queue.take().unwrap();
        assert_eq!(
            second.reports,
            [(task(1), status(TaskState::Running)), (task(2), status(TaskState::Running))]
        );
        assert!(second.sequence > first.sequence);
    }

    #[test]
    fn unacknowledged_statuses_are_sent_again_unless_replaced() {
        let mut queue = Queue::default();
        queue.pending.insert(task(1), status(TaskState::Starting));
        queue.pending.insert(task(2), status(TaskState::Starting));
        let _unacknowledged = queue.take().unwrap();
        queue.pending.insert(task(2), status(TaskState::Running));
        queue.resend();
        assert_eq!(
            queue.take().unwrap().reports,
            [(task(1), status(TaskState::Starting)), (task(2), status(TaskState::Running))]
        );
    }

    #[test]
    fn batch_size_is_limited() {
        let mut queue = Queue::default();
        for number in 0..=BATCH_REPORTS_MAX {
            queue.pending.insert(task(number as u128), status(TaskState::Running));
        }
        let batch = queue.take().unwrap();
        assert_eq!(batch.reports.len(), BATCH_REPORTS_MAX);
        queue.acknowledge(batch.sequence);
        assert_eq!(queue.take().unwrap().reports.len(), 1);
    }

    #[tokio::test]
    async fn new_status_wakes_waiting_session() {
        let outbox = Outbox::default();
        let (batch, ()) = tokio::join!(outbox.next(), async {
            tokio::task::yield_now().await;
            outbox.put(task(1), status(TaskState::Running));
        });
        assert_eq!(batch.reports.len(), 1);
    }
}
