//! Merges the existing log lines of several tasks in the order of time. To save memory, it holds
//! one batch per task, and opens each log late: a task created at 12:00 has no earlier lines, so
//! its log stays closed while those of 11:00 are merged. For `--tail`, a first pass finds the time
//! at which the last lines begin.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use executor::LogStream;
use futures::StreamExt as _;
use types::Timestamp;
use types::logs::{LogLine, LogOptions};

use super::tail::{LINES_MAX, Tail};
use crate::tasks::LogSource;

/// How much older than its task a line can seem, because a manager's clock has dated the task.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// An iterator over the lines that the tasks had written at `opened_at`.
pub(super) struct History {
    options: LogOptions,
    /// Lines after this time are not part of the history.
    opened_at: Timestamp,
    /// Tasks whose logs are not open yet, oldest first.
    unopened: VecDeque<LogSource>,
    logs: Vec<TaskLog>,
    /// For each log with existing lines left: the time of its next line, and its index in `logs`.
    heads: BinaryHeap<Reverse<(Timestamp, usize)>>,
    /// The selection of the last lines; `None` without `--tail`, or if it exceeds [`LINES_MAX`].
    tail: Option<Tail>,
    /// An error message for each log that could not be read.
    problems: BTreeSet<String>,
}

pub(super) struct TaskLog {
    pub(super) source: LogSource,
    /// `None` after its end.
    pub(super) stream: Option<LogStream>,
    /// Lines that were read, but not returned.
    pub(super) lines: VecDeque<LogLine>,
}

impl History {
    /// Selects the existing lines of these tasks.
    pub(super) async fn open(
        mut sources: Vec<LogSource>,
        options: LogOptions,
        opened_at: Timestamp,
    ) -> Self {
        sources.sort_by_key(|source| source.created_at);
        let until = match options.until {
            // Zero means that the caller has set no end.
            Timestamp(0) => opened_at,
            until => until,
        };
        // Finding a tail needs memory for each line, so a larger one selects the whole log.
        let tail = match options.tail {
            Some(count) if count <= LINES_MAX => {
                Some(Tail::find(&sources, LogOptions { until, ..options }, count).await)
            }
            Some(_) | None => None,
        };
        Self {
            options: LogOptions {
                // The tail applies to all logs together, so each is read from where it begins.
                tail: None,
                since: tail.as_ref().map_or(options.since, Tail::since),
                // With `follow`, the streams must continue beyond `opened_at`.
                until: if options.follow { options.until } else { until },
                ..options
            },
            opened_at,
            unopened: sources.into(),
            logs: Vec::new(),
            heads: BinaryHeap::new(),
            tail,
            problems: BTreeSet::new(),
        }
    }

    /// Number of lines, if only the last ones are selected.
    pub(super) fn tail_length(&self) -> Option<u64> {
        self.tail.as_ref().map(Tail::length)
    }

    /// Returns the next line and its task.
    pub(super) async fn next(&mut self) -> Option<(&LogSource, LogLine)> {
        loop {
            self.open_due_logs().await;
            let Reverse((at, index)) = self.heads.pop()?;
            let is_skipped = self.tail.as_mut().is_some_and(|tail| tail.take_excluded(at));
            let line = self.logs[index].lines.pop_front().expect("a log in `heads` has a line");
            self.read_ahead(index).await;
            if !is_skipped {
                return Some((&self.logs[index].source, line));
            }
        }
    }

    /// Opens the logs that can have a line before the earliest one in `heads`.
    async fn open_due_logs(&mut self) {
        loop {
            let earliest = self.heads.peek().map(|Reverse((at, _))| *at);
            let may_be_earlier = |source: &mut LogSource| {
                earliest.is_none_or(|at| source.created_at <= at.plus(CLOCK_SKEW_MAX))
            };
            let Some(source) = self.unopened.pop_front_if(may_be_earlier) else { return };
            let stream = Some((source.logs)(self.options));
            self.logs.push(TaskLog { source, stream, lines: VecDeque::new() });
            self.read_ahead(self.logs.len() - 1).await;
        }
    }

    /// Reads the next line of a log, and adds its time to `heads` if it is part of the history.
    async fn read_ahead(&mut self, index: usize) {
        let log = &mut self.logs[index];
        while log.lines.is_empty()
            && let Some(stream) = &mut log.stream
        {
            match stream.next().await {
                // With `follow`, an empty batch marks the end of the existing lines.
                Some(Ok(lines)) if lines.is_empty() => return,
                Some(Ok(lines)) => log.lines = lines.into(),
                Some(Err(error)) => {
                    let problem = format!("task {}: {error}", log.source.id);
                    self.problems.insert(problem);
                    log.stream = None;
                }
                None => log.stream = None,
            }
        }
        // With `follow`, later lines stay in `log.lines`, for the caller of `finish`.
        if let Some(line) = log.lines.front()
            && (!self.options.follow || line.timestamp <= self.opened_at)
        {
            self.heads.push(Reverse((line.timestamp, index)));
        }
    }

    /// Returns the logs that have not ended, and an error message for each log that failed.
    pub(super) fn finish(self) -> (Vec<TaskLog>, BTreeSet<String>) {
        let continues = |log: &TaskLog| log.stream.is_some() || !log.lines.is_empty();
        let logs = self.logs.into_iter().filter(continues).collect();
        (logs, self.problems)
    }
}
