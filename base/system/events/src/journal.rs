//! The latest events of a machine or a cluster. Users refer to an event by its [`EventIndex`]: an
//! entry of the Raft log (on a machine, the start time of the daemon) and a number within it.
//! Followers use positions instead, which count all events since the journal was created.

use std::collections::VecDeque;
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
/// Maximum size of the texts of all events. With their structures, they take three times as much.
const BYTES_MAX: usize = 2 << 20;
/// Only this many events stay regardless of their age. The limits above are for bursts: a quiet
/// machine would take a year to reach them, and its memory would grow all that time.
const EVENTS_KEPT: usize = 500;
/// Further events stay if they have happened within this time before those.
const AGE_MAX: Duration = Duration::from_hours(7 * 24);

/// An event in a journal, which all followers share.
#[derive(Debug, derive_more::Deref)]
pub struct Recorded {
    #[deref]
    event: Event,
    encoded: OnceLock<Vec<u8>>,
}

impl Recorded {
    pub fn new(event: Event) -> Self {
        Self { event, encoded: OnceLock::new() }
    }

    /// The event as a gRPC message. Only the first call runs `encode`, so followers share its cost.
    pub fn encoded(&self, encode: impl FnOnce(&Event) -> Vec<u8>) -> &[u8] {
        self.encoded.get_or_init(|| encode(&self.event))
    }
}

/// Some of the requested events, those after the index `after`, were dropped from memory.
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
    /// Number of followers.
    pub(crate) followers: AtomicU32,
}

#[derive(Debug)]
pub(crate) struct Recent {
    pub(crate) events: VecDeque<Arc<Recorded>>,
    text_bytes: usize,
    /// Number of events that were dropped from memory to keep the limits.
    pub(crate) dropped: u64,
    last_dropped_index: EventIndex,
    last_index: EventIndex,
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

    /// Creates an empty journal. Events up to the index `last` count as dropped.
    #[must_use]
    pub fn after(last: EventIndex) -> Self {
        let recent = Recent {
            events: VecDeque::new(),
            text_bytes: 0,
            dropped: 0,
            last_dropped_index: last,
            last_index: last,
        };
        Self {
            shared: Arc::new(Shared {
                recent: Mutex::new(recent),
                count: watch::Sender::default(),
                followers: AtomicU32::default(),
            }),
        }
    }

    /// Appends a new event, and gives it the next index.
    pub fn report(&self, event: Event) {
        let mut recent = self.shared.lock_recent();
        let index = recent.last_index.next();
        recent.push(Event { index, ..event });
        self.shared.notify(recent);
    }

    /// Appends events that already have an index. Those up to the last known index are ignored.
    pub fn record(&self, events: impl IntoIterator<Item = Event>) {
        let mut recent = self.shared.lock_recent();
        for event in events {
            if event.index > recent.last_index {
                recent.push(event);
            }
        }
        self.shared.notify(recent);
    }

    /// Index of the last event.
    pub fn last(&self) -> EventIndex {
        self.shared.lock_recent().last_index
    }

    /// Follows new events.
    pub fn follow(&self) -> Follower {
        let position = self.shared.lock_recent().count();
        Follower::new(Arc::clone(&self.shared), position)
    }

    /// Follows all events in memory and new ones.
    pub fn follow_all(&self) -> Follower {
        let position = self.shared.lock_recent().dropped;
        Follower::new(Arc::clone(&self.shared), position)
    }

    /// Follows all events with an index greater than `after`.
    ///
    /// # Errors
    /// If some of them were dropped.
    pub fn follow_after(&self, after: EventIndex) -> Result<Follower, Deleted> {
        let recent = self.shared.lock_recent();
        if after < recent.last_dropped_index {
            return Err(Deleted { after });
        }
        let earlier_count = recent.events.partition_point(|event| event.index <= after);
        let position = recent.dropped + earlier_count as u64;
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
    pub(crate) fn lock_recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }

    /// Wakes the followers. Takes the guard to release the lock first, because they need it.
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

    pub(crate) fn follower_count(&self) -> u32 {
        self.followers.load(Ordering::Relaxed)
    }
}

impl Recent {
    fn count(&self) -> u64 {
        self.dropped + self.events.len() as u64
    }

    fn push(&mut self, event: Event) {
        self.last_index = event.index;
        self.text_bytes += event.bytes();
        self.events.push_back(Arc::new(Recorded::new(event)));
        while self.events.len() > EVENTS_MAX || self.text_bytes > BYTES_MAX || self.has_old_event()
        {
            let Some(event) = self.events.pop_front() else { return };
            self.text_bytes -= event.bytes();
            self.dropped += 1;
            self.last_dropped_index = event.index;
        }
    }

    /// Compares the first event with both ends of the kept ones, because one may have a wrong time.
    fn has_old_event(&self) -> bool {
        let count = self.events.len();
        let is_distant = |position: usize| {
            let [first, later] = [0, position].map(|position| self.events[position].time);
            later.since(first).max(first.since(later)) > AGE_MAX
        };
        count > EVENTS_KEPT && is_distant(count - EVENTS_KEPT) && is_distant(count - 1)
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
        let extra = 10;
        (0..EVENTS_MAX + extra).for_each(|id| journal.report(event(id)));
        let recent = journal.shared.lock_recent();
        assert_eq!((recent.events.len(), recent.dropped), (EVENTS_MAX, extra as u64));
        drop(recent);
        // With their other texts, only three of these events fit.
        let large = "x".repeat(BYTES_MAX / 4);
        (0..extra).for_each(|id| journal.report(event(id).with("label", &large)));
        let recent = journal.shared.lock_recent();
        assert_eq!((recent.events.len(), recent.count()), (3, (EVENTS_MAX + 2 * extra) as u64));
        assert!(recent.text_bytes <= BYTES_MAX);
    }

    #[test]
    fn quiet_machine_keeps_few_events_and_a_wrong_clock_drops_none() {
        const DAY: u64 = 24 * 3600;
        let count_after = |times: &mut dyn Iterator<Item = u64>| {
            let journal = Journal::default();
            for seconds in times {
                journal.report(Event { time: Timestamp::from_secs(seconds), ..event(1) });
            }
            journal.shared.lock_recent().events.len()
        };
        assert_eq!(count_after(&mut (0..3000).map(|day| day * DAY)), EVENTS_KEPT + 7);
        assert_eq!(count_after(&mut (0..1000).chain([400 * DAY]).chain(1000..2000)), 2001);
    }

    #[test]
    fn indexes_skip_repeated_events_and_position_followers() {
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
