//! Streams the logs of a container to the agent and to users of the node.
//!
//! ```text
//! Opening -> Reading -> Done                           without `follow`, or after the exit
//! Opening -> Reading -> Following -> Reading -> Done   with `follow`
//! ```
//!
//! `Reading` returns the lines that exist, and `Following` waits for new ones. When the container
//! exits, a second `Reading` returns the rest.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use background::blocking;
use executor::{Error, LogStream};
use futures::future::BoxFuture;
use futures::stream;
use runtime::log::{Follower, LineEnd, Reader, Record, Start, Stream};
use runtime::{Container, ExitStatus};
use types::logs::{LogLine, LogOptions, LogStreamName};
use types::{Labels, TaskId, Timestamp};

use crate::records::LogRecord;
use crate::shared::Shared;

mod formatted;

pub use formatted::LineFormat;

/// Maximum number of lines in a batch.
const BATCH_LINES_MAX: usize = 256;
/// Maximum size of a batch in bytes, except for a single longer line.
const BATCH_BYTES_MAX: usize = 32 << 10;
/// Number of batches that are read at once, because switching to a blocking thread costs as much as
/// reading a batch.
const BATCHES_READ_MAX: usize = 16;
/// Maximum length of a line. Longer ones are sent in parts, because a program may never end its
/// line. Must be below half of the flow-control window (`CREDIT`) of `manager/log-broker`.
const LINE_BYTES_MAX: usize = 64 << 10;

impl Shared {
    /// Returns the selected logs of a container, or a single line that explains why it has none.
    pub(crate) async fn logs(
        self: &Arc<Self>,
        task: TaskId,
        container: Container,
        options: LogOptions,
    ) -> LogStream {
        let settings = self.blocking(move |shared| shared.log_record(task)).await;
        match settings.unreadable_driver {
            None => log_stream(container, options, settings.details),
            Some(driver) => Box::pin(stream::iter([Ok(vec![unreadable_notice(&driver)])])),
        }
    }

    /// The log settings with which the container was created. Blocks.
    fn log_record(&self, task: TaskId) -> LogRecord {
        let record = self.records.get(task);
        record.map(|record| record.log).unwrap_or_default()
    }
}

/// Returns the selected logs of `container`. With `options.details`, each line carries `details`:
/// the labels and variables that the log driver selects.
fn log_stream(container: Container, options: LogOptions, details: Labels) -> LogStream {
    let opening = StreamState::Opening(Source::Container(container), options, details);
    Box::pin(stream::try_unfold(opening, next_batch))
}

/// Returns the selected lines of a log whose container is removed. They have no details, because
/// those can be the values of variables, which are not stored on the disk.
pub(crate) fn ended_log_stream(dir: PathBuf, options: LogOptions) -> LogStream {
    let options = LogOptions { tail: None, ..options };
    let opening = StreamState::Opening(Source::Ended(dir), options, Labels::new());
    Box::pin(stream::try_unfold(opening, next_batch))
}

/// Returns the next batch of a stream with the state after it; `None` at the end.
async fn next_batch(mut state: StreamState) -> Result<Option<(Vec<LogLine>, StreamState)>, Error> {
    loop {
        let was_following = matches!(state, StreamState::Following(_));
        let (next, lines) = state.step().await?;
        let has_caught_up = !was_following && matches!(next, StreamState::Following(_));
        // A client that follows gets one empty batch, which marks the end of the existing lines.
        if !lines.is_empty() || has_caught_up {
            return Ok(Some((lines, next)));
        }
        if matches!(next, StreamState::Done) {
            return Ok(None);
        }
        state = next;
    }
}

/// A line that explains why the logs cannot be read. An error would not reach readers that follow.
fn unreadable_notice(driver: &str) -> LogLine {
    let text = format!("the log driver {driver} of this node does not support reading");
    LogLine {
        timestamp: Timestamp::now(),
        stream: LogStreamName::Stderr,
        text: text.into_bytes(),
        is_partial: false,
        details: Labels::new(),
    }
}

enum Source {
    Container(Container),
    /// The directory of a log to which nothing is written anymore.
    Ended(PathBuf),
}

enum StreamState {
    Opening(Source, LogOptions, Labels),
    Reading(Box<Reading>),
    /// Waiting for new output.
    Following(Box<Following>),
    Done,
}

struct Reading {
    /// `None` if the container had exited before the log was read to its end.
    running: Option<Container>,
    options: LogOptions,
    reader: Reader,
    joiner: LineJoiner,
    /// Batches that were read in advance. The last one is empty if the log has no more lines.
    batches: VecDeque<Result<Vec<LogLine>, Error>>,
}

struct Following {
    options: LogOptions,
    follower: Follower,
    joiner: LineJoiner,
    exit: BoxFuture<'static, Result<ExitStatus, runtime::Error>>,
}

impl StreamState {
    async fn step(self) -> Result<(Self, Vec<LogLine>), Error> {
        match self {
            Self::Opening(source, options, details) => {
                let reading = blocking(move || Reading::open(source, options, details)).await;
                Ok((Self::Reading(Box::new(reading?)), Vec::new()))
            }
            Self::Reading(mut reading) => {
                if reading.batches.is_empty() {
                    reading = blocking(move || reading.read_ahead()).await;
                }
                let lines = reading.batches.pop_front().expect("`read_ahead` adds a batch")?;
                if !lines.is_empty() {
                    return Ok((Self::Reading(reading), lines));
                }
                reading.at_end()
            }
            Self::Following(following) => following.step().await,
            Self::Done => Ok((Self::Done, Vec::new())),
        }
    }
}

impl Reading {
    /// Opens the log at the first selected line. Blocks.
    fn open(source: Source, options: LogOptions, details: Labels) -> Result<Self, Error> {
        let (dir, running) = match source {
            Source::Container(container) if has_exited(&container)? => (container.log_dir(), None),
            Source::Container(container) => (container.log_dir(), Some(container)),
            Source::Ended(dir) => (dir, None),
        };
        let now = Timestamp::now();
        let start = options.tail.map_or(Start::Oldest, |lines| {
            Start::Tail(usize::try_from(lines).unwrap_or(usize::MAX))
        });
        let reader =
            Reader::open(&dir, start, options.since.0).map_err(|error| Error::fatal(&error))?;
        // An `until` of zero is unset. Without `follow`, reading then stops at the present time,
        // because it might never end if the container writes faster than its log is read.
        let until_ns = match options.until.0 {
            0 if options.follow => u64::MAX,
            0 => now.0,
            until_ns => until_ns,
        };
        Ok(Self {
            reader: reader.until(until_ns),
            running,
            options,
            joiner: LineJoiner::new(options, details),
            batches: VecDeque::new(),
        })
    }

    /// Reads at least one batch. Blocks.
    fn read_ahead(mut self: Box<Self>) -> Box<Self> {
        for _ in 0..BATCHES_READ_MAX {
            let batch = self.read_batch();
            let has_lines = batch.as_ref().is_ok_and(|lines| !lines.is_empty());
            self.batches.push_back(batch);
            if !has_lines {
                break;
            }
        }
        self
    }

    /// Returns the next lines; empty at the end.
    fn read_batch(&mut self) -> Result<Vec<LogLine>, Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while !is_batch_full(&batch, bytes) {
            let Some(line) = self.next_line()? else { break };
            bytes += line.text.len();
            batch.push(line);
        }
        Ok(batch)
    }

    // Releases optimize this crate for size. `inline` marks the functions that run for each line.
    #[inline]
    fn next_line(&mut self) -> Result<Option<LogLine>, Error> {
        while let Some(record) = unless_removed(self.reader.next())? {
            if let Some(line) = self.joiner.push(record) {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// Determines the state after all existing output was read.
    fn at_end(self) -> Result<(StreamState, Vec<LogLine>), Error> {
        let Self { running, options, reader, mut joiner, .. } = self;
        let Some(container) = running.filter(|_| options.follow) else {
            return Ok((StreamState::Done, joiner.finish()));
        };
        let opened = Follower::new(&container.log_dir(), reader).map(Some);
        let Some(follower) = unless_removed(opened)? else {
            return Ok((StreamState::Done, joiner.finish()));
        };
        let following = Following {
            options,
            follower,
            joiner,
            exit: Box::pin(async move { container.wait().await }),
        };
        Ok((StreamState::Following(Box::new(following)), Vec::new()))
    }
}

impl Following {
    /// Waits for output and returns a batch of it. At the exit, changes to `Reading` for the rest.
    async fn step(mut self: Box<Self>) -> Result<(StreamState, Vec<LogLine>), Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut next = tokio::select! {
            record = self.follower.next() => unless_removed(record.map(Some))?,
            // An error of the wait counts as an exit: no further output can be expected.
            _exit = &mut self.exit => return Ok((self.read_rest(), batch)),
        };
        // The log was removed with its container.
        if next.is_none() {
            return Ok((self.read_rest(), batch));
        }
        while let Some(record) = next {
            if let Some(line) = self.joiner.push(record) {
                bytes += line.text.len();
                batch.push(line);
            }
            if is_batch_full(&batch, bytes) {
                break;
            }
            next = unless_removed(self.follower.try_next())?;
        }
        Ok((StreamState::Following(self), batch))
    }

    fn read_rest(self) -> StreamState {
        let Self { options, follower, joiner, .. } = self;
        StreamState::Reading(Box::new(Reading {
            running: None,
            options,
            reader: follower.into_reader(),
            joiner,
            batches: VecDeque::new(),
        }))
    }
}

fn is_batch_full(batch: &[LogLine], bytes: usize) -> bool {
    batch.len() >= BATCH_LINES_MAX || bytes >= BATCH_BYTES_MAX
}

/// Treats a log that was removed with its container as ended, by returning `None`.
#[inline]
fn unless_removed<T>(read: std::io::Result<Option<T>>) -> Result<Option<T>, Error> {
    files::optional(read).map(Option::flatten).map_err(|error| Error::fatal(&error))
}

fn has_exited(container: &Container) -> Result<bool, Error> {
    let status = container.exit_status();
    Ok(status.map_err(|error| Error::fatal(&error))?.is_some())
}

/// Joins lines that the log contains in parts, and drops the stream that was not selected.
#[derive(Debug)]
struct LineJoiner {
    options: LogOptions,
    details: Labels,
    stdout: Option<PartialLine>,
    stderr: Option<PartialLine>,
}

/// The parts of a line that were read so far, with the time of the first.
#[derive(Debug)]
struct PartialLine {
    timestamp: Timestamp,
    text: Vec<u8>,
}

impl LineJoiner {
    fn new(options: LogOptions, details: Labels) -> Self {
        Self {
            options,
            details: if options.details { details } else { Labels::new() },
            stdout: None,
            stderr: None,
        }
    }

    /// Returns the line that `record` completes, if it is selected.
    #[inline]
    fn push(&mut self, record: Record) -> Option<LogLine> {
        let (stream, partial) = match record.stream {
            Stream::Stdout if self.options.stdout => (LogStreamName::Stdout, &mut self.stdout),
            Stream::Stderr if self.options.stderr => (LogStreamName::Stderr, &mut self.stderr),
            // A notice of lost output is a complete line, so no partial line is kept for it.
            Stream::Notice if self.options.stderr => (LogStreamName::Stderr, &mut None),
            Stream::Stdout | Stream::Stderr | Stream::Notice => return None,
        };
        let Record { timestamp_ns, end, text, .. } = record;
        let joined = match partial.take() {
            Some(mut earlier) => {
                earlier.text.extend_from_slice(&text);
                earlier
            }
            None => PartialLine { timestamp: Timestamp(timestamp_ns), text },
        };
        if end == LineEnd::Continued && joined.text.len() < LINE_BYTES_MAX {
            *partial = Some(joined);
            return None;
        }
        let line = joined.into_line(stream, end, &self.details);
        // If the output ends right after a part of a long line was sent, no text remains.
        let is_empty_rest = line.is_partial && line.text.is_empty();
        (!is_empty_rest).then_some(line)
    }

    /// Returns incomplete lines at the end of the log.
    fn finish(&mut self) -> Vec<LogLine> {
        [(LogStreamName::Stdout, self.stdout.take()), (LogStreamName::Stderr, self.stderr.take())]
            .into_iter()
            .filter_map(|(name, line)| {
                Some(line?.into_line(name, LineEnd::Continued, &self.details))
            })
            .collect()
    }
}

impl PartialLine {
    #[inline]
    fn into_line(self, stream: LogStreamName, end: LineEnd, details: &Labels) -> LogLine {
        LogLine {
            timestamp: self.timestamp,
            stream,
            text: self.text,
            is_partial: end != LineEnd::Newline,
            details: details.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
