//! The reader's handle of a subscription. The lines wait in the [`Hub`], the broker's shared state.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use types::logs::LogBatch;

use crate::hub::{Hub, ReadResult};

/// Time for a node to open its stream to the broker, before it counts as unavailable.
const CONNECT_GRACE: Duration = Duration::from_secs(1);

/// Lines of all nodes are merged by time. A silent node delays the others at most for this long.
const SILENT_GRACE: Duration = Duration::from_secs(5);

/// Stream of log lines. Dropping it ends the subscription on all nodes.
#[derive(Debug)]
pub struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    /// Notified by the hub when there may be something to read.
    wake: Arc<Notify>,
    /// Time at which nodes without a stream count as unavailable; `None` afterwards.
    connect_deadline: Option<Instant>,
}

impl Subscription {
    pub(crate) fn new(hub: Arc<Hub>, id: u64, wake: Arc<Notify>) -> Self {
        Self { hub, id, wake, connect_deadline: Some(Instant::now() + CONNECT_GRACE) }
    }

    /// Returns the next lines, or `None` at the end of the stream. If the logs of some nodes or
    /// tasks are incomplete, a batch names them: the last one, or the next with `follow`.
    /// Cancel safe.
    #[boxed::future]
    pub async fn next(&mut self) -> Option<LogBatch> {
        let mut silence_deadline = Some(Instant::now() + SILENT_GRACE);
        loop {
            match self.hub.lock().next_batch(self.id) {
                ReadResult::Batch(batch) => return Some(batch),
                ReadResult::End => return None,
                ReadResult::Nothing => {}
            }
            tokio::select! {
                () = self.wake.notified() => {}
                () = sleep_until_some(self.connect_deadline) => {
                    self.connect_deadline = None;
                    self.hub.lock().mark_unconnected_unavailable(self.id);
                }
                () = sleep_until_some(silence_deadline) => {
                    silence_deadline = None;
                    self.hub.lock().skip_silent(self.id);
                }
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.lock().unsubscribe(self.id);
    }
}

async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
