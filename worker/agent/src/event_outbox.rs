//! Events of this node on their way to the leader.
//!
//! Events come from the journal, the daemon's buffer of recent events. Audit events are also copied
//! to the backlog, which is saved and survives a restart. One message is on its way at a time. It
//! is sent again in the next session unless the leader has acknowledged it.
//!
//! ```text
//! journal has dropped 1 to 5, of which 2 is an audit event, and still has 6 and 7
//! message 1   2                                    from the backlog
//! message 2   "missed" with a count of 4, 6, 7     after message 1 was acknowledged
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use events::{Batch, Follower, Journal};
use parking_lot::Mutex as SyncMutex;
use proto::dispatcher as wire;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;
use types::{Event, EventKind, Timestamp};

use crate::audit_backlog::{self, Backlog, CAUSE_NO_MANAGER, Extent, loss_event};

/// Time after which unacknowledged audit events are saved. The leader usually acknowledges them
/// earlier, and nothing is written.
const SAVE_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of events of the backlog in a message.
const BACKLOG_BATCH_MAX: usize = 500;

/// The events that the leader has not received yet. Clones share them, so that a restarted agent
/// continues where the previous one stopped.
#[derive(Clone, Debug)]
pub struct NodeEvents {
    outbox: Arc<Mutex<Outbox>>,
    backlog: SharedBacklog,
    /// The directory of the agent, which only exists while the machine is in a swarm.
    dir: Option<PathBuf>,
    /// Locked while the backlog's file is written.
    save_lock: Arc<Mutex<()>>,
}

/// Unlike the lock of the outbox, this one is never held across an `await`.
type SharedBacklog = Arc<SyncMutex<Backlog>>;

/// The state of sending, which one agent at a time has locked.
#[derive(Debug)]
pub(crate) struct Outbox {
    follower: Follower,
    backlog: SharedBacklog,
    /// A batch from the journal that waits, because older events of the backlog must be sent first.
    held_batch: Option<Batch>,
    /// The events in the last message, until it is acknowledged.
    unacknowledged: Vec<Event>,
    /// Whether the last message is on its way, so that no other one may be sent.
    awaits_ack: bool,
    sequence: u64,
}

impl NodeEvents {
    /// Sends everything in the journal, and saves nothing.
    #[must_use]
    pub fn new(journal: &Journal) -> Self {
        Self::with_backlog(Backlog::new(journal), None)
    }

    /// Creates the journal of a daemon that starts now. The audit events that the previous one has
    /// left in the directory of the agent are sent first. It blocks on the disk.
    #[must_use]
    pub fn restore(dir: PathBuf, now: Timestamp) -> Self {
        match Backlog::restore(&dir, now) {
            Ok(backlog) => Self::with_backlog(backlog, Some(dir)),
            Err(error) => {
                tracing::error!(%error, dir = %dir.display(), "failed to read unsent audit events");
                let journal = Journal::starting_at(now);
                let cause = format!("the node failed to read its unsent audit events: {error}");
                journal.report(loss_event(EventKind::Audit, now, &cause));
                // Nothing is saved, so that the file, which may be of a newer version, is kept.
                Self::new(&journal)
            }
        }
    }

    fn with_backlog(backlog: Backlog, dir: Option<PathBuf>) -> Self {
        let follower = backlog.journal().follow_all();
        let backlog = Arc::new(SyncMutex::new(backlog));
        let outbox = Outbox {
            follower,
            backlog: backlog.clone(),
            held_batch: None,
            unacknowledged: vec![],
            awaits_ack: false,
            sequence: 0,
        };
        Self { outbox: Arc::new(Mutex::new(outbox)), backlog, dir, save_lock: Arc::default() }
    }

    pub fn journal(&self) -> Journal {
        self.backlog.lock().journal().clone()
    }

    /// Discards all unsent events, so that the swarm that the node joins next does not get them.
    pub async fn forget(&self) {
        let mut outbox = self.outbox.lock().await;
        let mut backlog = self.backlog.lock();
        // Unlike `follow_all`, `follow` skips the events that the journal has already.
        outbox.follower = backlog.journal().follow();
        backlog.clear();
        outbox.held_batch = None;
        outbox.unacknowledged.clear();
    }

    /// Locks the outbox for an agent. Waits until the previous agent has released it.
    pub(crate) async fn lock_outbox(&self) -> OwnedMutexGuard<Outbox> {
        Arc::clone(&self.outbox).lock_owned().await
    }

    /// Saves unacknowledged audit events until `stopping`. It polls while the backlog has events or
    /// a save has failed, and otherwise waits for a new event. It logs repeated errors once.
    pub async fn keep_saving(self, stopping: CancellationToken) {
        let mut new_events = self.journal().follow();
        let mut saved_extent: Option<Extent> = None;
        let mut has_failed = false;
        loop {
            let this = self.clone();
            // This also keeps other callers of `without_saving` out while the file is written.
            let result = self.without_saving(blocking(move || this.save(saved_extent))).await;
            if let Err(error) = &result
                && !has_failed
            {
                tracing::error!(%error, "failed to save unsent audit events, retrying");
            }
            has_failed = result.is_err();
            saved_extent = result.unwrap_or(None);
            let is_idle = !has_failed && saved_extent.unwrap_or_default() == Extent::default();
            let due = async {
                if is_idle {
                    new_events.next().await;
                }
                tokio::time::sleep(SAVE_DELAY).await;
                // The events only serve as a signal here, so they are discarded.
                while new_events.take().is_some() {}
            };
            if stopping.run_until_cancelled(due).await.is_none() {
                return;
            }
        }
    }

    /// Runs `work` while no save is in progress. A concurrent write could, for example, make the
    /// removal of the agent's directory fail.
    pub async fn without_saving<T>(&self, work: impl Future<Output = T>) -> T {
        let _guard = self.save_lock.lock().await;
        work.await
    }

    /// Saves the backlog and marks it as complete, once [`Self::keep_saving`] and the agent ended.
    pub async fn close(&self) {
        let this = self.clone();
        let closing = blocking(move || {
            let saved = this.save(None);
            // A failed write only matters if there are events to lose.
            if this.backlog.lock().extent() != Extent::default() {
                saved?;
            }
            this.existing_dir().map_or(Ok(()), audit_backlog::close)
        });
        if let Err(error) = closing.await {
            tracing::error!(%error, "failed to save unsent audit events");
        }
    }

    fn existing_dir(&self) -> Option<&Path> {
        self.dir.as_deref().filter(|dir| dir.is_dir())
    }

    /// Writes the file, unless the backlog still has the extent `saved`. Returns the extent that
    /// the file now has, or `None` if it has no directory. Blocks.
    fn save(&self, saved: Option<Extent>) -> std::io::Result<Option<Extent>> {
        let Some(dir) = self.existing_dir() else { return Ok(None) };
        let mut backlog = self.backlog.lock();
        let extent = Some(backlog.extent());
        if extent != saved {
            let content = backlog.encode();
            drop(backlog);
            audit_backlog::write(dir, &content)?;
        }
        Ok(extent)
    }
}

impl Outbox {
    /// Returns the next message after the previous one was acknowledged. Cancel safe.
    pub(crate) async fn next(&mut self) -> wire::NodeEvents {
        if self.awaits_ack {
            return std::future::pending().await;
        }
        if self.unacknowledged.is_empty() {
            self.unacknowledged = self.next_events().await;
        }
        self.awaits_ack = true;
        self.sequence += 1;
        wire::NodeEvents {
            sequence: self.sequence,
            events: self.unacknowledged.iter().map(Into::into).collect(),
        }
    }

    /// The next events in the order of their indexes: first the audit events that only the backlog
    /// has.
    async fn next_events(&mut self) -> Vec<Event> {
        let run_start = self.backlog.lock().start();
        let of_earlier_runs = self.backlog.lock().oldest_until(run_start, BACKLOG_BATCH_MAX);
        if !of_earlier_runs.is_empty() {
            return of_earlier_runs;
        }
        let mut batch = match self.held_batch.take() {
            Some(batch) => batch,
            None => self.follower.next().await,
        };
        let Some(first) = batch.events.first() else { return vec![] };
        // The journal has dropped `batch.missed` events before `first`. The backlog may have some.
        let last_dropped = first.index.previous();
        let time = first.time;
        let only_in_backlog = self.backlog.lock().oldest_until(last_dropped, BACKLOG_BATCH_MAX);
        if !only_in_backlog.is_empty() {
            batch.missed = batch.missed.saturating_sub(only_in_backlog.len() as u64);
            self.held_batch = Some(batch);
            return only_in_backlog;
        }
        let missed_event = (batch.missed > 0).then(|| Event {
            index: last_dropped,
            ..loss_event(EventKind::Daemon, time, CAUSE_NO_MANAGER).with("events", batch.missed)
        });
        let events = batch.events.iter().map(|event| Event::clone(event));
        missed_event.into_iter().chain(events).collect()
    }

    /// Records that the leader has stored the message with this number. Ignores other numbers.
    pub(crate) fn acknowledge(&mut self, sequence: u64) {
        if sequence == self.sequence && self.awaits_ack {
            self.awaits_ack = false;
            self.backlog.lock().acknowledge(&std::mem::take(&mut self.unacknowledged));
        }
    }

    /// Prepares for a new session, in which the unacknowledged events are sent again.
    pub(crate) fn begin_session(&mut self) {
        self.awaits_ack = false;
    }
}

#[cfg(test)]
mod tests;
