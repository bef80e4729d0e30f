//! Finds the time at which the last N log lines of several tasks together begin, for `--tail`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use futures::StreamExt as _;
use types::Timestamp;
use types::logs::LogOptions;

use crate::tasks::LogSource;

/// Maximum number of lines, because the time of each one is kept in memory. A request for more
/// returns all lines.
pub(super) const LINES_MAX: u64 = 1_000_000;

/// Selects the last lines by their time, so that only their times are in memory.
#[derive(Debug)]
pub(super) struct Tail {
    length_max: usize,
    /// Times of the selected lines.
    times: BinaryHeap<Reverse<Timestamp>>,
    /// Number of lines that are not selected, but have the same time as the first selected line. A
    /// read from [`Self::since`] returns them too, so they must be skipped.
    excluded: usize,
    /// The start that the caller has requested, which applies while fewer than `length_max` lines
    /// are known.
    since: Timestamp,
}

impl Tail {
    /// Reads the logs of these tasks, which come oldest first, to find their last `count` lines.
    pub(super) async fn find(sources: &[LogSource], options: LogOptions, count: u64) -> Self {
        let mut tail = Self {
            length_max: usize::try_from(count).unwrap_or(usize::MAX),
            times: BinaryHeap::new(),
            excluded: 0,
            since: options.since,
        };
        for source in sources.iter().rev() {
            let mut batches = source.controller.logs(LogOptions {
                follow: false,
                details: false,
                tail: None,
                since: tail.since(),
                ..options
            });
            // Errors are reported when the lines are read again.
            while let Some(Ok(lines)) = batches.next().await {
                lines.iter().for_each(|line| tail.add(line.timestamp));
            }
        }
        tail
    }

    fn add(&mut self, at: Timestamp) {
        self.times.push(Reverse(at));
        if self.times.len() <= self.length_max {
            return;
        }
        let removed = self.times.pop();
        if removed == self.times.peek().copied() {
            self.excluded += 1;
        } else if removed != Some(Reverse(at)) {
            // The earliest selected time has advanced, and no dropped line has the new time.
            self.excluded = 0;
        }
    }

    /// Number of selected lines.
    pub(super) fn length(&self) -> u64 {
        self.times.len() as u64
    }

    /// The time from which to read the logs. For a tail of 0, it is a time that no line reaches.
    pub(super) fn since(&self) -> Timestamp {
        match self.times.peek() {
            Some(Reverse(first)) if self.times.len() == self.length_max => *first,
            None if self.length_max == 0 => Timestamp(u64::MAX),
            _ => self.since,
        }
    }

    /// Whether to skip the next line, which has this time. Counts it off `excluded` if so.
    pub(super) fn excludes(&mut self, at: Timestamp) -> bool {
        let is_excluded = self.excluded > 0 && at <= self.since();
        self.excluded -= usize::from(is_excluded);
        is_excluded
    }
}
