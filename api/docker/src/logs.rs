//! Logs of services, tasks and containers.

use std::future::ready;
use std::io;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use types::docker_names::{NODE_ID_LABEL, SERVICE_ID_LABEL, TASK_ID_LABEL};
use types::logs::{LogBatch, LogLine, LogOptions, LogStreamName, TaskLogLine};
use types::{Labels, Timestamp};

use crate::frames::{self, Stream};
use crate::request::{Query, Request};
use crate::response::{self, Answer};
use crate::version::Version;
use crate::{Error, time};

/// The first API version in which a response with logs has a content type.
const CONTENT_TYPE_SINCE: Version = Version(42);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    /// Whether each line has a header that names its stream, which is so without a terminal.
    pub(crate) framed: bool,
    timestamps: bool,
    /// Whether each line starts with its labels, such as the ID of its task.
    details: bool,
}

/// Reads the parameters of a request for logs. Docker answers a malformed value with status 500.
pub(crate) fn options(query: &Query) -> Result<LogOptions, Error> {
    let invalid_tail = |_| Error::internal("tail value must be a positive integer or \"all\"");
    let tail = match query.get("tail") {
        "" | "all" => None,
        text => Some(text.parse().map_err(invalid_tail)?),
    };
    let parse_time = |name: &str| {
        time::parse(query.get(name)).map_err(|problem| {
            Error::internal(format!("could not parse {name} timestamp: {problem}"))
        })
    };
    let options = LogOptions {
        follow: query.flag("follow"),
        tail,
        since: parse_time("since")?,
        until: parse_time("until")?,
        details: query.flag("details"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        // Docker's client inspects the task of each line, and fails if that is removed.
        with_removed_tasks: false,
    };
    if options.stdout || options.stderr {
        Ok(options)
    } else {
        Err(Error::invalid("Bad parameters: you must choose at least one stream"))
    }
}

impl Format {
    pub(crate) fn new(query: &Query, has_terminal: bool) -> Self {
        Self {
            framed: !has_terminal,
            timestamps: query.flag("timestamps"),
            details: query.flag("details"),
        }
    }

    pub(crate) fn content_type(self, version: Version) -> Option<&'static str> {
        let kind =
            if self.framed { frames::CONTENT_TYPE_MULTIPLEXED } else { frames::CONTENT_TYPE_RAW };
        (version >= CONTENT_TYPE_SINCE).then_some(kind)
    }

    /// Like [`Self::write`], for a stored line.
    pub(crate) fn write_stored(self, output: &mut Vec<u8>, line: &LogLine) {
        let details = || line.details.clone();
        self.write(output, stream_of(line), line.timestamp, details, &line.text, line.is_partial);
    }

    /// Appends a line to `output`, prefixed with its timestamp and details if they were requested.
    pub(crate) fn write(
        self,
        output: &mut Vec<u8>,
        stream: Stream,
        at: Timestamp,
        details: impl FnOnce() -> Labels,
        text: &[u8],
        is_partial: bool,
    ) {
        let mut prefix = String::new();
        if self.timestamps {
            prefix = format!("{at} ");
        }
        if self.details {
            let labels = details();
            let pairs: Vec<String> =
                labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            prefix.push_str(&pairs.join(","));
            prefix.push(' ');
        }
        let end: &[u8] = if is_partial { b"" } else { b"\n" };
        frames::write(output, stream, &[prefix.as_bytes(), text, end], self.framed);
    }
}

fn stream_of(line: &LogLine) -> Stream {
    match line.stream {
        LogStreamName::Stdout => Stream::Stdout,
        LogStreamName::Stderr => Stream::Stderr,
    }
}

/// `GET /services/{id}/logs`
pub(crate) async fn service(request: Request) -> Answer {
    let api = request.cluster().await?;
    let has_terminal = api.get_service(request.key())?.service.spec.task.container.tty;
    stream_task_logs(&request, has_terminal).await
}

/// `GET /tasks/{id}/logs`
pub(crate) async fn task(request: Request) -> Answer {
    let api = request.cluster().await?;
    let has_terminal = api.get_task(request.key())?.spec.container.tty;
    stream_task_logs(&request, has_terminal).await
}

async fn stream_task_logs(request: &Request, has_terminal: bool) -> Answer {
    let options = options(&request.query)?;
    let format = Format::new(&request.query, has_terminal);
    let keys = [request.key().to_owned()];
    let batches = match request.cluster().await?.logs(&keys, options).await {
        Ok(batches) => batches,
        // With valid options, this means a log driver without logs. Docker's answer is then empty.
        Err(control_api::Error::Precondition(_)) => stream::empty().boxed(),
        Err(error) => return Err(error.into()),
    };
    let chunks = stream::unfold(
        // `fuse` is needed: after the final warning, the ended stream is polled once more.
        (batches.fuse(), Vec::new()),
        move |(mut batches, mut missing_reasons)| async move {
            let chunk = match batches.next().await {
                Some(Ok(batch)) => {
                    missing_reasons.clone_from(&batch.incomplete);
                    format_batch(format, batch, options)
                }
                Some(Err(error)) => {
                    frames::frame(Stream::Error, error.to_string().as_bytes(), format.framed)
                }
                None if missing_reasons.is_empty() => return None,
                None => {
                    let text = format!(
                        "warning: incomplete log stream. some logs could not be retrieved for the \
                         following reasons: {}",
                        std::mem::take(&mut missing_reasons).join(", ")
                    );
                    frames::frame(Stream::Error, text.as_bytes(), format.framed)
                }
            };
            Some((Ok::<Bytes, io::Error>(chunk), (batches, missing_reasons)))
        },
    );
    // Some clients take an empty chunk for the end.
    let filled_chunks = chunks.filter(|chunk| ready(!chunk.as_ref().is_ok_and(Bytes::is_empty)));
    Ok(response::stream(format.content_type(request.version), filled_chunks))
}

/// Formats the lines of a batch. Clients stop reading at the first error frame, so only the end of
/// the stream can have one. A client that follows learns of missing logs on standard error.
fn format_batch(format: Format, batch: LogBatch, options: LogOptions) -> Bytes {
    let mut output = Vec::new();
    for TaskLogLine { service_id, task_id, node_id, line, .. } in batch.lines {
        let stream = stream_of(&line);
        let details = || {
            let mut details = line.details.clone();
            details.extend([
                (NODE_ID_LABEL.to_owned(), node_id.to_string()),
                (SERVICE_ID_LABEL.to_owned(), service_id.to_string()),
                (TASK_ID_LABEL.to_owned(), task_id.to_string()),
            ]);
            details
        };
        format.write(&mut output, stream, line.timestamp, details, &line.text, line.is_partial);
    }
    if options.follow {
        for reason in batch.incomplete {
            let text = format!("warning: incomplete log stream: {reason}");
            format.write(
                &mut output,
                Stream::Stderr,
                Timestamp::now(),
                Labels::new,
                text.as_bytes(),
                false,
            );
        }
    }
    output.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_parameters_are_refused() {
        for (query, words) in [
            ("stdout=0", "choose at least one stream"),
            ("stdout=1&tail=-1", "tail value must be"),
            ("stdout=1&since=x", "could not parse since timestamp"),
        ] {
            let error = options(&Query::parse(query)).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
        let found = options(&Query::parse("stderr=True&tail=5&follow=1")).unwrap();
        assert!(found.follow && found.stderr && !found.stdout);
        assert_eq!(found.tail, Some(5));
    }

    #[test]
    fn partial_lines_get_no_line_break() {
        let has_terminal = true;
        let format = Format::new(&Query::default(), has_terminal);
        let mut output = Vec::new();
        let at = Timestamp(1);
        for (text, is_partial) in [("lo", true), ("ng", false), ("token", true)] {
            format.write(&mut output, Stream::Stdout, at, Labels::new, text.as_bytes(), is_partial);
        }
        assert_eq!(&output[..], b"long\ntoken");
    }
}
