//! Reader of a subscription.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use types::logs::LogBatch;

use crate::hub::{Hub, ReadResult};

/// Time for a node to open its stream to the broker, before its logs count as missing.
const ABSENT_GRACE: Duration = Duration::from_secs(1);

/// Time for which a node that sends nothing can hold back the lines of the other nodes.
const SILENT_GRACE: Duration = Duration::from_secs(5);

/// Stream of log lines. Dropping it ends the subscription on all nodes.
#[derive(Debug)]
pub struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    wake: Arc<Notify>,
    /// Time at which nodes without a stream count as missing; `None` afterwards.
    absent_until: Option<Instant>,
}

impl Subscription {
    pub(crate) fn new(hub: Arc<Hub>, id: u64, wake: Arc<Notify>) -> Self {
        Self { hub, id, wake, absent_until: Some(Instant::now() + ABSENT_GRACE) }
    }

    /// Returns the next lines. If output is missing, the last batch gives the reasons. Then `None`
    /// follows. Cancel safe.
    #[boxed::future]
    pub async fn next(&mut self) -> Option<LogBatch> {
        let mut silent_until = Some(Instant::now() + SILENT_GRACE);
        loop {
            match self.hub.lock().take(self.id) {
                ReadResult::Batch(batch) => return Some(batch),
                ReadResult::End => return None,
                ReadResult::Nothing => {}
            }
            tokio::select! {
                () = self.wake.notified() => {}
                () = sleep_until_some(self.absent_until) => {
                    self.absent_until = None;
                    self.hub.lock().mark_absent_unavailable(self.id);
                }
                () = sleep_until_some(silent_until) => {
                    silent_until = None;
                    self.hub.lock().skip_silent(self.id);
                }
            }
        }
    }
}

async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.lock().unsubscribe(self.id);
    }
}
