//! Finds the time at which the last N log lines of several tasks together begin, for `--tail`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use futures::StreamExt as _;
use types::Timestamp;
use types::logs::LogOptions;

use crate::tasks::LogSource;

/// Maximum `count` that callers pass to [`Tail::find`], which keeps each line's time in memory.
pub(super) const LINES_MAX: u64 = 1_000_000;

/// Selects the last lines by their time, so that only their times are in memory.
#[derive(Debug)]
pub(super) struct Tail {
    wanted_lines: usize,
    /// Times of the selected lines, with the earliest on top.
    times: BinaryHeap<Reverse<Timestamp>>,
    /// Number of lines that are not selected, but have the same time as the first selected line. A
    /// read from [`Self::since`] returns them too, so they must be skipped.
    excluded: usize,
    /// The start from which logs are read while fewer than `wanted_lines` are known.
    requested_since: Timestamp,
}

impl Tail {
    /// Finds the last `count` lines in the logs of `sources`, in which the oldest task comes first.
    pub(super) async fn find(sources: &[LogSource], options: LogOptions, count: u64) -> Self {
        let mut tail = Self {
            wanted_lines: usize::try_from(count).unwrap_or(usize::MAX),
            times: BinaryHeap::new(),
            excluded: 0,
            requested_since: options.since,
        };
        // The lines of the newest task raise `since`, so that less of the other logs is read.
        for source in sources.iter().rev() {
            let mut batches = (source.logs)(LogOptions {
                follow: false,
                details: false,
                tail: None,
                since: tail.since(),
                ..options
            });
            // Errors are reported when the lines are read again.
            while let Some(Ok(lines)) = batches.next().await {
                for line in &lines {
                    tail.add(line.timestamp);
                }
            }
        }
        tail
    }

    /// Selects a line. Beyond `wanted_lines`, it drops the earliest, which can be the new one.
    fn add(&mut self, at: Timestamp) {
        self.times.push(Reverse(at));
        if self.times.len() <= self.wanted_lines {
            return;
        }
        let dropped = self.times.pop();
        let ties_with_first_selected = dropped == self.times.peek().copied();
        if ties_with_first_selected {
            self.excluded += 1;
        } else if dropped != Some(Reverse(at)) {
            // The earliest selected time has advanced, and no dropped line has the new time.
            self.excluded = 0;
        }
    }

    pub(super) fn length(&self) -> u64 {
        self.times.len() as u64
    }

    /// The time from which to read the logs. For a tail of 0, it is a time that no line reaches.
    pub(super) fn since(&self) -> Timestamp {
        match self.times.peek() {
            Some(Reverse(first)) if self.times.len() == self.wanted_lines => *first,
            None if self.wanted_lines == 0 => Timestamp(u64::MAX),
            _ => self.requested_since,
        }
    }

    /// Whether to skip the next line, which has this time. Counts it off `excluded` if so.
    pub(super) fn take_excluded(&mut self, at: Timestamp) -> bool {
        let is_excluded = self.excluded > 0 && at <= self.since();
        if is_excluded {
            self.excluded -= 1;
        }
        is_excluded
    }
}
