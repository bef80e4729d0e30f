//! Reads old events from disk, until it reaches those that the `Journal` still has in memory.

use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use events::{Batch, Journal};
use futures::{Stream, StreamExt as _};
use types::{EventIndex, EventQuery, Timestamp};

use crate::files::Files;

/// Delay before another attempt to read events that are still being written.
const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// The events after an index that match a query, followed by new ones. `now` determines how long it
/// takes until the query's `until` has passed.
pub(crate) fn read(
    files: Arc<Files>,
    journal: Journal,
    after: EventIndex,
    query: EventQuery,
    now: Timestamp,
) -> impl Stream<Item = Batch> + Send + 'static {
    // Each step yields a stream: one chunk from disk, or at last all events from the journal. The
    // position is the index reached on disk, and `None` after that last step.
    let history = futures::stream::unfold(Some(after), move |position| {
        let files = Arc::clone(&files);
        let journal = journal.clone();
        let query = query.clone();
        async move {
            let reached = position?;
            // This fails if some of the following events are no longer in memory.
            if let Ok(follower) = journal.follow_after(reached) {
                return Some((follower.matching(query, now).boxed(), None));
            }
            let chunk = blocking(move || files.read(reached, &query)).await;
            if chunk.reached == reached {
                // The next events have left memory, but have not been passed to the files yet.
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            let batch = if chunk.batch.events.is_empty() { None } else { Some(chunk.batch) };
            Some((futures::stream::iter(batch).boxed(), Some(chunk.reached)))
        }
    });
    history.flatten()
}
