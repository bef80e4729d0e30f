//! Lines of a subscription from several nodes, merged in the order of time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;

use tokio::sync::Notify;
use types::logs::{LogOptions, LogSelector, TaskLogLine};
use types::{NodeId, Timestamp};

/// Maximum number of lines in a batch.
const BATCH_LINES_MAX: usize = 256;
/// Maximum size of a batch in bytes, except for a single longer line.
const BATCH_BYTES_MAX: usize = 32 << 10;

/// The broker's state of one subscription.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) selector: LogSelector,
    pub(crate) options: LogOptions,
    pub(crate) nodes: BTreeMap<NodeId, Source>,
    /// Reasons why output is missing, for the last batch.
    pub(crate) incomplete: Vec<String>,
    /// Whether no more lines will arrive.
    pub(crate) is_over: bool,
    pub(crate) wake: Arc<Notify>,
}

/// State of a node in a subscription.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// Key of the stream on which the logs were requested; `None` while the node has no stream.
    pub(crate) requested_on: Option<u64>,
    /// Whether the node has sent everything.
    pub(crate) is_done: bool,
    /// Whether the node has sent its existing lines, or the merge no longer waits for them.
    pub(crate) has_caught_up: bool,
    /// Number of unread lines in the node's tail, the last lines that `options.tail` requests.
    pub(crate) tail_length: u64,
    /// Bytes that the node may still send.
    pub(crate) credit: u64,
    /// Credit of the lines that the reader has taken, which the node has not received back yet.
    pub(crate) to_grant: u64,
    /// Time of the latest line, for resuming after a broken stream.
    pub(crate) latest: Timestamp,
    /// Unread lines, and the credit that each message has cost.
    queue: VecDeque<(VecDeque<TaskLogLine>, u64)>,
}

impl Subscriber {
    pub(crate) fn finish_if_done(&mut self) {
        if !self.options.follow && self.nodes.values().all(|source| source.is_done) {
            self.is_over = true;
            self.wake.notify_one();
        }
    }

    /// Returns the next lines. Existing lines, those from before the subscription, are merged by
    /// time, so nothing is returned while a node that has not caught up has no unread line.
    pub(crate) fn next(&mut self) -> Vec<TaskLogLine> {
        let mut heads = BinaryHeap::new();
        for (node, source) in &self.nodes {
            match source.head() {
                Some(at) => heads.push(Reverse((at, *node))),
                None if source.is_awaited() => return Vec::new(),
                None => {}
            }
        }
        // Each node has sent the last lines of its own tasks. Of all these, only the last `tail`
        // are returned.
        let mut unread_tail_lines: u64 = self.nodes.values().map(|source| source.tail_length).sum();
        let mut lines = Vec::new();
        let mut bytes = 0;
        while lines.len() < BATCH_LINES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(Reverse((_, node))) = heads.pop()
            && let Some(source) = self.nodes.get_mut(&node)
            && let Some(line) = source.pop()
        {
            let exceeds_tail = self.options.tail.is_some_and(|tail| unread_tail_lines > tail);
            if source.tail_length == 0 || !exceeds_tail {
                bytes += line.line.text.len();
                lines.push(line);
            }
            if source.tail_length > 0 {
                source.tail_length -= 1;
                unread_tail_lines -= 1;
            }
            match source.head() {
                Some(at) => heads.push(Reverse((at, node))),
                None if source.is_awaited() => break,
                None => {}
            }
        }
        lines
    }
}

impl Source {
    /// Adds the lines of a message that has cost this credit.
    pub(crate) fn push(&mut self, lines: VecDeque<TaskLogLine>, spent: u64) {
        if lines.is_empty() {
            self.to_grant += spent;
        } else {
            self.queue.push_back((lines, spent));
        }
    }

    /// Number of unread messages.
    pub(crate) fn queue_length(&self) -> usize {
        self.queue.len()
    }

    fn pop(&mut self) -> Option<TaskLogLine> {
        let (lines, spent) = self.queue.front_mut()?;
        let line = lines.pop_front();
        if lines.is_empty() {
            self.to_grant += *spent;
            self.queue.pop_front();
        }
        line
    }

    /// Time of the next unread line.
    fn head(&self) -> Option<Timestamp> {
        let (lines, _) = self.queue.front()?;
        lines.front().map(|line| line.line.timestamp)
    }

    /// Whether the node may still send existing lines. They could be earlier than those of others.
    fn is_awaited(&self) -> bool {
        self.queue.is_empty() && !self.is_done && !self.has_caught_up
    }

    /// Stops waiting for a node that sends nothing.
    pub(crate) fn skip_if_silent(&mut self) {
        self.has_caught_up |= self.is_awaited();
    }
}
