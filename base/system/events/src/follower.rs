//! Followers (unrelated to Raft) read a journal, which is a list of the latest events in memory.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::Stream;
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{EventQuery, Timestamp};

use crate::journal::{Recorded, Shared};

/// Maximum number of events in a batch.
const BATCH_MAX: usize = 500;

/// A follower that has read all events delays its next batch by this time per follower of the
/// journal. A single one receives events almost at once. A thousand receive larger batches, which
/// are much cheaper to send than single events.
const DELAY_PER_FOLLOWER: Duration = Duration::from_millis(1);
/// Upper limit of the delay of a batch.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Events in order.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Number of events that were missed before this batch, whether they match the query or not.
    pub missed: u64,
    pub events: Vec<Arc<Recorded>>,
}

/// Batches of the events that match a query.
pub type EventStream = Pin<Box<dyn Stream<Item = Batch> + Send>>;

/// A position in a journal from which events are read.
#[derive(Debug)]
pub struct Follower {
    /// The state of the journal.
    shared: Arc<Shared>,
    /// Number of events that this follower has read or skipped since the journal was created.
    position: u64,
    /// Number of events since the journal was created.
    event_count: watch::Receiver<u64>,
    /// The time at which the next batch is due.
    due_at: Instant,
}

impl Follower {
    pub(crate) fn new(shared: Arc<Shared>, position: u64) -> Self {
        shared.followers.fetch_add(1, Ordering::Relaxed);
        Self { event_count: shared.count.subscribe(), position, due_at: Instant::now(), shared }
    }

    /// Returns the next events if there are any. It never waits, so it ignores the delay.
    pub fn take(&mut self) -> Option<Batch> {
        let recent = self.shared.lock_recent();
        // `recent.dropped` is also the position of the oldest event that is still in memory.
        let missed = recent.dropped.saturating_sub(self.position);
        let first_index = self.position.saturating_sub(recent.dropped) as usize;
        let events: Vec<_> =
            recent.events.iter().skip(first_index).take(BATCH_MAX).cloned().collect();
        drop(recent); // Releases the lock, so that writers can continue.
        if events.is_empty() {
            return None;
        }
        self.position += missed + events.len() as u64;
        // After a full batch the follower is behind, so its next batch is not delayed.
        if events.len() < BATCH_MAX {
            let delay = (DELAY_PER_FOLLOWER * self.shared.follower_count()).min(DELAY_MAX);
            self.due_at = Instant::now() + delay;
        }
        Some(Batch { missed, events })
    }

    /// Waits for the next events. Those that are already there are not delayed. Cancel safe.
    pub async fn next(&mut self) -> Batch {
        loop {
            if let Some(batch) = self.take() {
                return batch;
            }
            self.wait_until_due().await;
        }
    }

    /// Waits until there are further events, and their batch is due. Cancel safe.
    async fn wait_until_due(&mut self) {
        tokio::time::sleep_until(self.due_at).await;
        let position = self.position;
        // This cannot fail, because each follower keeps the sender alive.
        let _ = self.event_count.wait_for(|count| *count > position).await;
    }

    /// The events that match a query. The stream ends when the time `query.until` has passed.
    pub fn matching(
        self,
        query: EventQuery,
        now: Timestamp,
    ) -> impl Stream<Item = Batch> + Send + 'static {
        let end = query.until.map(|until| Instant::now() + until.since(now));
        let filtered = FilteredFollower { follower: self, query, end, is_past_end: false };
        futures::stream::unfold(filtered, |mut filtered| async {
            let batch = filtered.next().await?;
            Some((batch, filtered))
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.shared.followers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state of the stream that [`Follower::matching`] returns.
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
                let end = OptionFuture::from(self.end.map(tokio::time::sleep_until));
                tokio::select! {
                    biased;
                    () = self.follower.wait_until_due() => {}
                    // Events may still wait for their delayed batch, so the loop reads them first.
                    Some(()) = end => self.is_past_end = true,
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
        // The journal keeps 5000 events (`EVENTS_MAX`), so it has dropped 15,010 of the 20,010.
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
        assert!(reader.wait_until_due().now_or_never().is_none(), "the next batch is delayed");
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
        let past_batches = journal.watch(query.clone(), now).unwrap();
        let batches: Vec<Batch> = past_batches.collect().await;
        assert_eq!(batches.iter().flat_map(ids).collect::<Vec<_>>(), ["2", "3", "4"]);

        // `until` is one second away, so the stream also returns new events before it ends.
        let now = Timestamp::from_secs(3);
        let mut live_batches = journal.watch(query, now).unwrap();
        assert_eq!(ids(&live_batches.next().await.unwrap()), ["2", "3", "4"]);
        report(&journal, 4..5);
        assert_eq!(ids(&live_batches.next().await.unwrap()), ["4"]);
        assert!(live_batches.next().await.is_none());

        let mut only_new = journal.watch(EventQuery::default(), now).unwrap();
        assert!(only_new.next().now_or_never().is_none());
        report(&journal, 7..8);
        assert_eq!(ids(&only_new.next().await.unwrap()), ["7"]);
    }
}
