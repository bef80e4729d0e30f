//! The latest events of a machine or a cluster. The index of an event is `ENTRY.NUMBER`: the entry
//! is that of the Raft log in a cluster, and the start time of the daemon on a machine.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use types::{Event, EventIndex, EventQuery, Timestamp};

use crate::{EventStream, Follower};

/// Maximum number of events in memory.
const EVENTS_MAX: usize = 5_000;
/// Maximum size of the texts of all events. The events take about three times as much memory.
const BYTES_MAX: usize = 2 << 20;

/// An event in a journal, which all readers share.
#[derive(Debug)]
pub struct Recorded {
    event: Event,
    encoded: OnceLock<Vec<u8>>,
}

impl Recorded {
    pub fn new(event: Event) -> Self {
        let encoded = OnceLock::new();
        Self { event, encoded }
    }

    /// The event as a gRPC message. Only the first call runs `encode`, so that a thousand readers
    /// share the cost of encoding.
    pub fn encoded(&self, encode: impl FnOnce(&Event) -> Vec<u8>) -> &[u8] {
        self.encoded.get_or_init(|| encode(&self.event))
    }
}

impl Deref for Recorded {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}

/// Some of the requested events, those after the index `after`, are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("some events after {after} were already deleted: use a time instead, or a later index")]
pub struct Deleted {
    pub after: EventIndex,
}

/// A list of events. Clones share it.
#[derive(Clone, Debug)]
pub struct Journal {
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    recent: Mutex<Recent>,
    /// Number of all events so far.
    pub(crate) count: watch::Sender<u64>,
    /// Number of readers.
    pub(crate) followers: AtomicU32,
}

#[derive(Debug)]
pub(crate) struct Recent {
    pub(crate) events: VecDeque<Arc<Recorded>>,
    text_bytes: usize,
    /// Number of events that are no longer in memory.
    pub(crate) dropped: u64,
    last_dropped: EventIndex,
    last: EventIndex,
}

impl Default for Journal {
    /// An empty journal whose indexes start at zero.
    fn default() -> Self {
        Self::after(EventIndex::default())
    }
}

impl Journal {
    /// Creates the journal of a machine whose daemon starts now. Its indexes begin with the time in
    /// seconds, so that they are greater than those before a restart.
    #[must_use]
    pub fn starting_at(now: Timestamp) -> Self {
        Self::after(EventIndex { entry: Duration::from_nanos(now.0).as_secs(), number: 0 })
    }

    /// Creates an empty journal. Events up to the index `last` count as no longer in memory.
    #[must_use]
    pub fn after(last: EventIndex) -> Self {
        let recent =
            Recent { events: VecDeque::new(), text_bytes: 0, dropped: 0, last_dropped: last, last };
        Self {
            shared: Arc::new(Shared {
                recent: Mutex::new(recent),
                count: watch::Sender::default(),
                followers: AtomicU32::default(),
            }),
        }
    }

    /// Appends an event, and sets its index.
    pub fn report(&self, event: Event) {
        let mut recent = self.shared.recent();
        let index = recent.last.next();
        recent.push(Event { index, ..event });
        self.shared.notify(recent);
    }

    /// Appends events that already have an index. Those up to the last known index are ignored.
    pub fn record(&self, events: impl IntoIterator<Item = Event>) {
        let mut recent = self.shared.recent();
        for event in events {
            if event.index > recent.last {
                recent.push(event);
            }
        }
        self.shared.notify(recent);
    }

    /// Index of the last event.
    pub fn last(&self) -> EventIndex {
        self.shared.recent().last
    }

    /// Follows new events.
    pub fn follow(&self) -> Follower {
        let position = self.shared.recent().count();
        Follower::new(Arc::clone(&self.shared), position)
    }

    /// Follows all events in memory and new ones.
    pub fn follow_all(&self) -> Follower {
        let position = self.shared.recent().dropped;
        Follower::new(Arc::clone(&self.shared), position)
    }

    /// Follows all events with an index greater than `after`.
    ///
    /// # Errors
    /// If some of them are no longer in memory.
    pub fn follow_after(&self, after: EventIndex) -> Result<Follower, Deleted> {
        let recent = self.shared.recent();
        if after < recent.last_dropped {
            return Err(Deleted { after });
        }
        let earlier = recent.events.partition_point(|event| event.index <= after);
        let position = recent.dropped + u64::try_from(earlier).unwrap_or(u64::MAX);
        drop(recent);
        Ok(Follower::new(Arc::clone(&self.shared), position))
    }

    /// The events that match a query. Past events are included only if it has `after` or `since`.
    pub fn watch(&self, query: EventQuery, now: Timestamp) -> Result<EventStream, Deleted> {
        let follower = match (query.after, query.since) {
            (Some(after), _) => self.follow_after(after)?,
            (None, Some(_)) => self.follow_all(),
            (None, None) => self.follow(),
        };
        Ok(follower.matching(query, now).boxed())
    }
}

impl Shared {
    pub(crate) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }

    fn notify(&self, recent: MutexGuard<'_, Recent>) {
        let count = recent.count();
        drop(recent);
        // Two writers can arrive here in reverse order, so only a higher count is published.
        self.count.send_if_modified(|published| {
            let is_newer = count > *published;
            *published = count.max(*published);
            is_newer
        });
    }

    pub(crate) fn followers(&self) -> u32 {
        self.followers.load(Ordering::Relaxed)
    }
}

impl Recent {
    fn count(&self) -> u64 {
        self.dropped + u64::try_from(self.events.len()).unwrap_or(u64::MAX)
    }

    fn push(&mut self, event: Event) {
        self.last = event.index;
        self.text_bytes += event.bytes();
        self.events.push_back(Arc::new(Recorded::new(event)));
        while self.events.len() > EVENTS_MAX || self.text_bytes > BYTES_MAX {
            let Some(event) = self.events.pop_front() else { return };
            self.text_bytes -= event.bytes();
            self.dropped += 1;
            self.last_dropped = event.index;
        }
    }
}

#[cfg(test)]
mod tests {
    use types::EventKind;

    use super::*;

    fn event(id: usize) -> Event {
        Event::local(Timestamp(1), EventKind::Container, "start", id)
    }

    #[test]
    fn memory_is_limited_by_number_and_size() {
        let journal = Journal::default();
        (0..EVENTS_MAX + 10).for_each(|id| journal.report(event(id)));
        let recent = journal.shared.recent();
        assert_eq!((recent.events.len(), recent.dropped), (EVENTS_MAX, 10));
        drop(recent);
        // With their other texts, only three of these events fit.
        let large = "x".repeat(BYTES_MAX / 4);
        (0..10).for_each(|id| journal.report(event(id).with("label", &large)));
        let recent = journal.shared.recent();
        assert_eq!((recent.events.len(), recent.count()), (3, EVENTS_MAX as u64 + 20));
        assert!(recent.text_bytes <= BYTES_MAX);
    }

    #[test]
    fn repeated_events_are_ignored() {
        let journal = Journal::after("7.3".parse().unwrap());
        let with_index = |text: &str| Event { index: text.parse().unwrap(), ..event(1) };
        journal.record(["7.2", "7.3", "7.4", "9.0"].map(with_index));
        journal.record(["7.4", "9.0", "9.1"].map(with_index));
        let mut follower = journal.follow_all();
        let indexes: Vec<String> =
            follower.take().unwrap().events.iter().map(|event| event.index.to_string()).collect();
        assert_eq!(indexes, ["7.4", "9.0", "9.1"]);
        assert!(journal.follow_after("7.2".parse().unwrap()).is_err());
        let mut rest = journal.follow_after("7.4".parse().unwrap()).unwrap();
        assert_eq!(rest.take().unwrap().events.len(), 2);
    }
}
