//! Followers: the readers of a journal, which is a list of the latest events in memory.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::Stream;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{EventQuery, Timestamp};

use crate::journal::{Recorded, Shared};

/// Maximum number of events in a batch.
const BATCH_MAX: usize = 500;

/// The delay between two batches of a reader is `DELAY_PER_READER` times the number of readers, at
/// most `DELAY_MAX`. A single reader receives events almost at once. A thousand readers receive
/// larger batches, which are much cheaper to send than single events.
const DELAY_PER_READER: Duration = Duration::from_millis(1);
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Events in order.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Number of events before this batch that the reader has missed, whether they match its query
    /// or not.
    pub missed: u64,
    pub events: Vec<Arc<Recorded>>,
}

/// Batches of the events that match a query.
pub type EventStream = Pin<Box<dyn Stream<Item = Batch> + Send>>;

/// A reader of a journal, with its position.
#[derive(Debug)]
pub struct Follower {
    shared: Arc<Shared>,
    /// Number of events that this reader has read or skipped since the journal was created.
    position: u64,
    /// Number of events since the journal was created.
    event_count: watch::Receiver<u64>,
    /// Time of the next batch.
    ready_at: Instant,
}

impl Follower {
    pub(crate) fn new(shared: Arc<Shared>, position: u64) -> Self {
        shared.followers.fetch_add(1, Ordering::Relaxed);
        Self { event_count: shared.count.subscribe(), position, ready_at: Instant::now(), shared }
    }

    /// Returns the next events if there are any, even if their batch is not due yet.
    pub fn take(&mut self) -> Option<Batch> {
        let recent = self.shared.recent();
        // `recent.dropped` is also the position of the oldest event that is still in memory.
        let missed = recent.dropped.saturating_sub(self.position);
        let start = self.position.max(recent.dropped) - recent.dropped;
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        let events: Vec<_> = recent.events.iter().skip(start).take(BATCH_MAX).cloned().collect();
        drop(recent);
        if events.is_empty() {
            return None;
        }
        self.position += missed + u64::try_from(events.len()).unwrap_or(u64::MAX);
        // After a full batch the reader is behind, so its next batch is not delayed.
        if events.len() < BATCH_MAX {
            let delay = (DELAY_PER_READER * self.shared.followers()).min(DELAY_MAX);
            self.ready_at = Instant::now() + delay;
        }
        Some(Batch { missed, events })
    }

    /// Waits for the next events. Cancel safe.
    pub async fn next(&mut self) -> Batch {
        loop {
            if let Some(batch) = self.take() {
                return batch;
            }
            self.changed().await;
        }
    }

    /// Waits until there are further events, and their batch is due. Cancel safe.
    async fn changed(&mut self) {
        tokio::time::sleep_until(self.ready_at).await;
        let position = self.position;
        // This cannot fail, because each reader keeps the sender alive.
        let _ = self.event_count.wait_for(|count| *count > position).await;
    }

    /// The events that match a query. The stream ends when the time `query.until` has passed.
    pub fn matching(
        self,
        query: EventQuery,
        now: Timestamp,
    ) -> impl Stream<Item = Batch> + Send + 'static {
        let end = query.until.map(|until| Instant::now() + until.since(now));
        let matching = FilteredFollower { follower: self, query, end, is_past_end: false };
        futures::stream::unfold(matching, |mut matching| async {
            let batch = matching.next().await?;
            Some((batch, matching))
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.shared.followers.fetch_sub(1, Ordering::Relaxed);
    }
}

struct FilteredFollower {
    follower: Follower,
    query: EventQuery,
    /// The time `query.until` on the monotonic clock.
    end: Option<Instant>,
    is_past_end: bool,
}

impl FilteredFollower {
    async fn next(&mut self) -> Option<Batch> {
        loop {
            if let Some(mut batch) = self.follower.take() {
                batch.events.retain(|event| self.query.selects(event));
                if batch.missed > 0 || !batch.events.is_empty() {
                    return Some(batch);
                }
            } else if self.is_past_end {
                return None;
            } else {
                let end = self.end;
                let end_reached = async {
                    match end {
                        Some(end) => tokio::time::sleep_until(end).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = self.follower.changed() => {}
                    // Events may still wait for their delayed batch, so the loop reads them first.
                    () = end_reached => self.is_past_end = true,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};
    use types::{Event, EventKind};

    use super::*;
    use crate::Journal;

    /// Appends events. The number of each is both its ID and its time in seconds.
    fn report(journal: &Journal, ids: std::ops::Range<u64>) {
        for id in ids {
            let event = Event::local(Timestamp::from_secs(id), EventKind::Volume, "create", id);
            journal.report(event);
        }
    }

    fn ids(batch: &Batch) -> Vec<&str> {
        batch.events.iter().map(|event| &*event.id).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_learn_how_much_they_missed() {
        let journal = Journal::default();
        let mut slow = journal.follow();
        let mut quick = journal.follow();
        report(&journal, 0..10);
        assert_eq!(quick.next().await.events.len(), 10);
        report(&journal, 10..20_010);
        // The journal keeps the newest 5000 of the 20,010 events.
        let batch = slow.next().await;
        assert_eq!((batch.missed, batch.events.len()), (15_010, BATCH_MAX));
        assert_eq!(batch.events[0].id, "15010");
        assert_eq!(quick.next().await.missed, 15_000);
        assert_eq!(slow.next().await.missed, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn many_readers_receive_larger_batches() {
        let journal = Journal::default();
        let mut readers: Vec<Follower> = (0..1000).map(|_| journal.follow()).collect();
        let reader = &mut readers[0];
        report(&journal, 0..1);
        assert_eq!(ids(&reader.next().await), ["0"], "the first event is not delayed");
        report(&journal, 1..2);
        assert!(reader.changed().now_or_never().is_none(), "the next batch is delayed");
        tokio::time::advance(DELAY_MAX).await;
        report(&journal, 2..4);
        assert_eq!(ids(&reader.next().await), ["1", "2", "3"]);
    }

    #[tokio::test(start_paused = true)]
    async fn queries_select_times_and_end() {
        let journal = Journal::default();
        report(&journal, 1..6);
        let query = EventQuery {
            since: Some(Timestamp::from_secs(2)),
            until: Some(Timestamp::from_secs(4)),
            ..EventQuery::default()
        };
        let now = Timestamp::from_secs(9);
        let past = journal.watch(query.clone(), now).unwrap();
        let batches: Vec<Batch> = past.collect().await;
        assert_eq!(batches.iter().flat_map(ids).collect::<Vec<_>>(), ["2", "3", "4"]);

        // `until` is one second away, so the stream also returns new events before it ends.
        let now = Timestamp::from_secs(3);
        let mut present = journal.watch(query, now).unwrap();
        assert_eq!(ids(&present.next().await.unwrap()), ["2", "3", "4"]);
        report(&journal, 4..5);
        assert_eq!(ids(&present.next().await.unwrap()), ["4"]);
        assert!(present.next().await.is_none());

        let mut only_new = journal.watch(EventQuery::default(), Timestamp(0)).unwrap();
        assert!(only_new.next().now_or_never().is_none());
        report(&journal, 7..8);
        assert_eq!(ids(&only_new.next().await.unwrap()), ["7"]);
    }
}
