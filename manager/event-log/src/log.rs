//! The events of the cluster on this manager.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use background::blocking;
use events::{Deleted, EventStream, Follower, Journal};
use files::FileError;
use futures::StreamExt as _;
use parking_lot::Mutex;
use seal::Zeroizing;
use store::{Change, EventRecord, State};
use tokio_util::sync::CancellationToken;
use types::{Event, EventIndex, EventQuery, NodeId, Timestamp, Version};

use crate::files::{DiskOptions, Files};
use crate::unwritten::loss_reports_before;
use crate::{audit, changes, history};

/// Pause between two writes to disk. Events that a crash prevents from being written are recorded
/// again from the Raft log.
const WRITE_PAUSE: Duration = Duration::from_millis(200);

/// The cause that the report of a gap gives for the missing events.
const GAP_CAUSE: &str = "this manager has caught up with a snapshot: other managers may have them";

/// An applied entry of the Raft log.
pub struct Entry<'a> {
    pub version: Version,
    /// Clock of the manager that proposed it.
    pub now: Timestamp,
    /// State after the entry.
    pub state: &'a State,
    pub changes: &'a [Change],
    /// The events that the entry carries, and the user who has requested its changes.
    pub record: EventRecord,
}

/// The events of the cluster. Clones share them.
#[derive(Clone)]
pub struct EventLog {
    /// The recent events, in memory.
    journal: Journal,
    /// `None` in simulations.
    files: Option<Arc<Files>>,
    /// For each node, the index that the node itself has assigned to its last recorded event.
    last_index_by_node: Arc<Mutex<BTreeMap<NodeId, EventIndex>>>,
    /// Whether a snapshot has replaced log entries since the last recorded one.
    has_gap: Arc<AtomicBool>,
    /// Canceled when the manager stops, so that readers end and continue on another manager.
    end: CancellationToken,
}

impl Default for EventLog {
    fn default() -> Self {
        Self::new(None)
    }
}

impl EventLog {
    fn new(files: Option<Files>) -> Self {
        let last = files.as_ref().map(Files::last_appended);
        Self {
            journal: Journal::after(last.unwrap_or_default()),
            files: files.map(Arc::new),
            last_index_by_node: Arc::default(),
            has_gap: Arc::default(),
            end: CancellationToken::new(),
        }
    }

    /// Opens the directory, with the events that earlier processes have stored. Blocks.
    pub fn open(options: DiskOptions) -> Result<Self, FileError> {
        Files::open(options).map(|files| Self::new(Some(files)))
    }

    /// Records the events of a log entry. Entries must be passed in order. An entry that Raft
    /// replays after a restart has no effect if its events are already on disk.
    pub fn record(&self, entry: Entry<'_>) {
        let Entry { now, state, .. } = entry;
        let mut events = vec![];
        for change in entry.changes {
            let author = entry.record.author.as_ref();
            events.extend(author.map(|author| audit::audit_event(change, author, now)));
            events.extend(changes::event_of(change, state, now));
            events.extend(crate::backups::events_of(change, now));
        }
        for event in entry.record.events {
            if let Some(node) = event.node {
                self.last_index_by_node.lock().insert(node, event.index);
            }
            events.push(event);
        }
        let numbered = (0..).zip(events).map(|(number, event)| Event {
            index: EventIndex { entry: entry.version.index, number },
            ..event
        });
        if self.has_gap.swap(false, Ordering::Relaxed) {
            let first = EventIndex { entry: entry.version.index, number: 0 };
            self.journal.record(loss_reports_before(first, now, GAP_CAUSE));
        }
        self.journal.record(numbered);
    }

    /// Notes that a snapshot was installed. It contains no events, so the next entry is preceded by
    /// a report that events are missing.
    pub fn record_gap(&self) {
        self.has_gap.store(true, Ordering::Relaxed);
    }

    /// Removes the events that were already recorded: a node repeats those for which the previous
    /// leader has sent no confirmation.
    pub fn retain_new(&self, node: NodeId, events: &mut Vec<Event>) {
        let last = self.last_index_by_node.lock().get(&node).copied().unwrap_or_default();
        // In an index from a node, `entry` is the start time of its daemon. Indexes of different
        // runs are not compared, because the node's clock may have been set back in between.
        events.retain(|event| event.index.entry != last.entry || event.index > last);
    }

    /// Ends all readers.
    pub fn end(&self) {
        self.end.cancel();
    }

    /// The events that match a query, in order, until the manager stops. A reader that is too slow
    /// misses some.
    pub fn watch(&self, query: EventQuery, now: Timestamp) -> Result<EventStream, Deleted> {
        let events = self.read(query, now)?;
        Ok(events.take_until(self.end.clone().cancelled_owned()).boxed())
    }

    /// Only a query for past events, with `after` or `since`, reads the disk.
    fn read(&self, query: EventQuery, now: Timestamp) -> Result<EventStream, Deleted> {
        let Some(files) = &self.files else { return self.journal.watch(query, now) };
        let after = match (query.after, query.since) {
            (None, None) => return self.journal.watch(query, now),
            (None, Some(_)) => EventIndex::default(),
            (Some(after), _) if files.has_deleted_after(after) => return Err(Deleted { after }),
            (Some(after), _) => after,
        };
        let files = Arc::clone(files);
        let journal = self.journal.clone();
        Ok(history::read(files, journal, after, query, now).boxed())
    }

    /// Writes events to disk until `stopping`. Repeats writes that fail.
    pub fn run(self, stopping: CancellationToken) -> impl Future<Output = ()> + Send {
        // Created outside of the future, so that it misses none of the entries that Raft replays.
        let follower = self.journal.follow_all();
        async move {
            if let Some(files) = self.files {
                keep_writing(files, follower, stopping).await;
            }
        }
    }

    /// Encrypts the stored events with a new key, which is like those in [`DiskOptions::keys`].
    pub async fn rotate_key(&self, key: Zeroizing<[u8; 32]>) -> Result<(), FileError> {
        match self.files.clone() {
            Some(files) => blocking(move || files.rotate_key(&key)).await,
            None => Ok(()),
        }
    }
}

async fn keep_writing(files: Arc<Files>, mut follower: Follower, stopping: CancellationToken) {
    let mut has_failed = false;
    loop {
        let mut batches = vec![];
        // After a failure, the write is retried without waiting for new events.
        if !has_failed {
            batches.extend(stopping.run_until_cancelled(follower.next()).await);
        }
        // This is read before the batches are taken, so that the last round writes all events.
        let is_last = stopping.is_cancelled();
        batches.extend(std::iter::from_fn(|| follower.take()));
        let files = Arc::clone(&files);
        let writing = blocking(move || {
            batches.into_iter().for_each(|batch| files.append(batch));
            files.flush()
        });
        let error = writing.await.err().map(|error| failure::chain(&error));
        match &error {
            Some(error) if !has_failed => {
                tracing::error!(error, "failed to store events, retrying")
            }
            None if has_failed => tracing::info!("events are stored again"),
            Some(_) | None => {}
        }
        has_failed = error.is_some();
        if is_last {
            return;
        }
        stopping.run_until_cancelled(tokio::time::sleep(WRITE_PAUSE)).await;
    }
}
