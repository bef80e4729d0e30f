//! Formats existing logs for a client on a blocking thread, into large chunks of bytes. Passing
//! single lines to the async task would cost an allocation each, which another thread must free.

use std::sync::Arc;

use executor::Error;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use runtime::Container;
use types::TaskId;
use types::logs::{LogLine, LogOptions};

use super::{Reading, Source, unreadable_notice};
use crate::ContainerExecutor;

/// Size in bytes at which a chunk is complete. Each one costs two switches between threads.
const CHUNK_BYTES: usize = 512 << 10;

/// Appends a line to a chunk.
pub type LineFormat = Box<dyn Fn(&mut Vec<u8>, &LogLine) + Send>;

/// Blocking work that fills one chunk, and returns the work for the next.
type Fill = Box<dyn FnOnce(&mut Vec<u8>) -> Result<Next, Error> + Send>;

enum Next {
    Fill(Fill),
    End,
}

impl ContainerExecutor {
    /// Formats the selected logs that exist now with `format`, into chunks that are not empty. An
    /// error is the last item.
    pub fn formatted_logs(
        &self,
        task: TaskId,
        container: Container,
        options: LogOptions,
        format: LineFormat,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        let shared = Arc::clone(&self.shared);
        let options = LogOptions { follow: false, ..options };
        chunks(Box::new(move |chunk| {
            let settings = shared.log_record(task);
            if let Some(driver) = settings.unreadable_driver {
                format(chunk, &unreadable_notice(&driver));
                return Ok(Next::End);
            }
            let reading = Reading::open(Source::Container(container), options, settings.details)?;
            fill_chunk(reading, format, chunk)
        }))
    }
}

/// Runs `first_fill` and each following `Fill` on blocking threads, and yields their chunks.
fn chunks(first_fill: Fill) -> BoxStream<'static, Result<Vec<u8>, Error>> {
    let spawn = |fill: Fill| {
        tokio::task::spawn_blocking(move || {
            let mut chunk = Vec::new();
            let outcome = fill(&mut chunk);
            (chunk, outcome)
        })
    };
    // The state is the handle of the running fill, or `None` after the last one.
    let steps = stream::unfold(Some(spawn(first_fill)), move |handle| async move {
        let on_panic = |error| (Vec::new(), Err(Error::fatal(&error)));
        let (chunk, outcome) = handle?.await.unwrap_or_else(on_panic);
        // The next chunk is filled while this one is sent.
        let (next_handle, error_item) = match outcome {
            Ok(Next::Fill(fill)) => (Some(spawn(fill)), None),
            Ok(Next::End) => (None, None),
            Err(error) => (None, Some(Err(error))),
        };
        let chunk_item = (!chunk.is_empty()).then_some(Ok(chunk));
        Some((stream::iter(chunk_item.into_iter().chain(error_item)), next_handle))
    });
    steps.flatten().boxed()
}

/// Formats lines into `chunk` until it is complete or the log ends.
fn fill_chunk(
    mut reading: Reading,
    format: LineFormat,
    chunk: &mut Vec<u8>,
) -> Result<Next, Error> {
    while chunk.len() < CHUNK_BYTES {
        let Some(line) = reading.next_line()? else {
            for incomplete_line in reading.joiner.finish() {
                format(chunk, &incomplete_line);
            }
            return Ok(Next::End);
        };
        format(chunk, &line);
        // The reader reuses the buffer for the next line.
        reading.reader.recycle(line.text);
    }
    // The next chunk gets the size of this one plus an eighth, because growing would copy it.
    let capacity = chunk.len() + chunk.len() / 8;
    Ok(Next::Fill(Box::new(move |next_chunk| {
        next_chunk.reserve(capacity);
        fill_chunk(reading, format, next_chunk)
    })))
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
        let found: Vec<_> = chunks(Box::new(|_| Ok(Next::Fill(failing)))).collect().await;
        assert!(matches!(&found[..], [Ok(chunk), Err(_)] if chunk == b"a"));
    }
}
