//! Reads old events from disk, until it reaches those that the journal still has in memory.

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
    // The state is the index reached on disk, and `None` once the journal has taken over.
    let history = futures::stream::unfold(Some(after), move |after| {
        let files = Arc::clone(&files);
        let follow_in_memory = follow_in_memory.clone();
        let query = query.clone();
        async move {
            let after = after?;
            if let Ok(events) = follow_in_memory(after) {
                return Some((events.boxed(), None));
            }
            let files_to_read = Arc::clone(&files);
            let chunk = blocking(move || files_to_read.read(after, &query)).await;
            if chunk.reached == after {
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            let batch = Some(chunk.batch);
            let batch = batch.filter(|batch| !batch.events.is_empty());
            let batch = futures::stream::iter(batch);
            Some((batch.boxed(), Some(chunk.reached)))
        }
    });
    history.flatten()
}
