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

/// The events after an index that match a query, followed by new ones.
pub(crate) fn read(
    files: Arc<Files>,
    journal: Journal,
    after: EventIndex,
    query: EventQuery,
    now: Timestamp,
) -> impl Stream<Item = Batch> + Send + 'static {
    let follow_in_memory = {
        let journal = journal.clone();
        let query = query.clone();
        move |after| journal.follow_after(after).map(|reader| reader.matching(query.clone(), now))
    };
    // Each step yields a stream: one chunk from disk, or at last all events from the journal. The
    // state is the index reached on disk, and `None` after that last step.
    let history = futures::stream::unfold(Some(after), move |after| {
        let files = Arc::clone(&files);
        let follow_in_memory = follow_in_memory.clone();
        let query = query.clone();
        async move {
            let after = after?;
            if let Ok(events) = follow_in_memory(after) {
                return Some((events.boxed(), None));
            }
            let chunk = blocking(move || files.read(after, &query)).await;
            if chunk.reached == after {
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            let batch = if chunk.batch.events.is_empty() { None } else { Some(chunk.batch) };
            Some((futures::stream::iter(batch).boxed(), Some(chunk.reached)))
        }
    });
    history.flatten()
}
