//! Formats existing logs for a client while they are read, into large chunks of bytes. Passing the
//! lines themselves would cost an allocation for each, which another thread would have to free.

use std::sync::Arc;

use executor::Error;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use runtime::Container;
use types::TaskId;
use types::logs::{LogLine, LogOptions};

use super::{Reading, unreadable_notice};
use crate::shared::Shared;

/// Size in bytes at which a chunk is complete. Each one costs two switches between threads.
const CHUNK_BYTES: usize = 512 << 10;

/// Appends a line to a chunk.
pub type LineFormat = Box<dyn Fn(&mut Vec<u8>, &LogLine) + Send>;

/// Blocking work that fills a chunk.
type Fill = Box<dyn FnOnce(&mut Vec<u8>) -> Result<Rest, Error> + Send>;

/// The work for the next chunk; `None` at the end.
struct Rest(Option<Fill>);

impl Shared {
    /// Returns the selected logs that exist now, in chunks that are not empty. An error is the last
    /// item.
    pub(crate) fn formatted_logs(
        self: &Arc<Self>,
        task: TaskId,
        container: Container,
        options: LogOptions,
        format: LineFormat,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        let shared = Arc::clone(self);
        let options = LogOptions { follow: false, ..options };
        chunks(Box::new(move |chunk| {
            let log = shared.log_record(task);
            if let Some(driver) = log.unreadable {
                format(chunk, &unreadable_notice(&driver));
                return Ok(Rest(None));
            }
            fill_chunk(Reading::open(container, options, log.details)?, format, chunk)
        }))
    }
}

/// Runs `first_fill` and each following `Fill` on blocking threads, and yields their chunks.
fn chunks(first_fill: Fill) -> BoxStream<'static, Result<Vec<u8>, Error>> {
    let start = |fill: Fill| {
        tokio::task::spawn_blocking(move || {
            let mut chunk = Vec::new();
            let filled = fill(&mut chunk);
            (chunk, filled)
        })
    };
    // The state is the running fill, or `None` after the last one.
    let steps = stream::unfold(Some(start(first_fill)), move |filling| async move {
        let failed = |error| (Vec::new(), Err(Error::fatal(&error)));
        let (chunk, filled) = filling?.await.unwrap_or_else(failed);
        // The next chunk is filled while this one is sent.
        let (rest, error) = match filled {
            Ok(Rest(fill)) => (fill.map(start), None),
            Err(error) => (None, Some(Err(error))),
        };
        let chunk = (!chunk.is_empty()).then_some(Ok(chunk));
        Some((stream::iter(chunk.into_iter().chain(error)), rest))
    });
    steps.flatten().boxed()
}

/// Formats lines into `chunk` until it is complete or the log ends.
fn fill_chunk(
    mut reading: Reading,
    format: LineFormat,
    chunk: &mut Vec<u8>,
) -> Result<Rest, Error> {
    while chunk.len() < CHUNK_BYTES {
        let Some(line) = reading.next_line()? else {
            for line in reading.joiner.finish() {
                format(chunk, &line);
            }
            return Ok(Rest(None));
        };
        format(chunk, &line);
        reading.reader.recycle(line.text);
    }
    // Reserves this size plus a margin for the next chunk, because growing would copy it.
    let bytes = chunk.len() + chunk.len() / 8;
    Ok(Rest(Some(Box::new(move |chunk| {
        chunk.reserve(bytes);
        fill_chunk(reading, format, chunk)
    }))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_follows_the_lines_before_it_and_no_chunk_is_empty() {
        let failing: Fill = Box::new(|chunk| {
            chunk.push(b'a');
            Err(Error::fatal(&std::io::Error::other("damaged")))
        });
        let found: Vec<_> = chunks(Box::new(|_| Ok(Rest(Some(failing))))).collect().await;
        assert!(matches!(&found[..], [Ok(chunk), Err(_)] if chunk == b"a"));
    }
}
