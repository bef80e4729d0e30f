//! Lines of a subscription from several nodes, merged in the order of time. Each line costs its
//! node *credit*, which the node receives back after the reader has taken the line.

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
/// Limits for the unread errors of nodes, which cost no credit.
const ERRORS_MAX: usize = 256;
const ERROR_BYTES_MAX: usize = 4 << 10;

/// The broker's state for one reader of logs.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) selector: LogSelector,
    pub(crate) options: LogOptions,
    pub(crate) sources: BTreeMap<NodeId, Source>,
    /// Reasons why output is missing. They are sent with the last batch, or at once with `follow`.
    pub(crate) incomplete_reasons: Vec<String>,
    /// Whether no more lines will arrive.
    pub(crate) is_over: bool,
    /// Wakes the reader.
    pub(crate) wake: Arc<Notify>,
}

/// State of a node in a subscription.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// ID of the stream on which the logs were requested; `None` while the node has no stream.
    pub(crate) requested_on_stream: Option<u64>,
    /// Whether the node has sent everything.
    pub(crate) is_done: bool,
    /// Whether the node has sent its existing lines, or the merge no longer waits for them.
    pub(crate) has_caught_up: bool,
    /// Number of unread lines in the node's tail, the last lines that `options.tail` requests.
    pub(crate) unread_tail_lines: u64,
    /// Bytes that the node may still send.
    pub(crate) credit: u64,
    /// Credit of the lines that the reader has taken, which the node has not received back yet.
    pub(crate) to_grant: u64,
    /// Time of the latest line, for resuming after a broken stream.
    pub(crate) latest: Option<Timestamp>,
    /// For each unread message: its lines and their cost in credit.
    queue: VecDeque<(VecDeque<TaskLogLine>, u64)>,
}

impl Subscriber {
    /// Records that a node could not read a log.
    pub(crate) fn note_error(&mut self, node: NodeId, error: &str) {
        if self.incomplete_reasons.len() < ERRORS_MAX {
            let start = &error[..error.floor_char_boundary(ERROR_BYTES_MAX)];
            self.incomplete_reasons.push(format!("node {node}: {start}"));
        }
    }

    /// Ends a subscription without `follow` when all its nodes are done.
    pub(crate) fn finish_if_done(&mut self) {
        if !self.options.follow && self.sources.values().all(|source| source.is_done) {
            self.is_over = true;
            self.wake.notify_one();
        }
    }

    /// Returns the next lines. Those from before the subscription are merged by time, so it returns
    /// nothing while a node may still send an earlier one.
    pub(crate) fn next_lines(&mut self) -> Vec<TaskLogLine> {
        if self.sources.values().any(Source::is_awaited) {
            return Vec::new();
        }
        let head_of = |node: NodeId, source: &Source| Some(Reverse((source.next_time()?, node)));
        // The nodes with unread lines, the one with the earliest line first.
        let mut heads: BinaryHeap<_> =
            self.sources.iter().filter_map(|(node, source)| head_of(*node, source)).collect();
        // Each node has sent the last lines of its own tasks. Only the last `tail` of all are kept.
        let mut tail_total: u64 =
            self.sources.values().map(|source| source.unread_tail_lines).sum();
        let mut lines = Vec::new();
        let mut bytes = 0;
        while lines.len() < BATCH_LINES_MAX && bytes < BATCH_BYTES_MAX {
            let Some(Reverse((_, node))) = heads.pop() else { break };
            let Some(source) = self.sources.get_mut(&node) else { break };
            let Some(task_line) = source.pop() else { break };
            let is_tail_line = source.unread_tail_lines > 0;
            let is_surplus =
                is_tail_line && self.options.tail.is_some_and(|tail| tail_total > tail);
            if !is_surplus {
                bytes += task_line.line.text.len();
                lines.push(task_line);
            }
            if is_tail_line {
                source.unread_tail_lines -= 1;
                tail_total -= 1;
            }
            if source.is_awaited() {
                break;
            }
            heads.extend(head_of(node, source));
        }
        lines
    }
}

impl Source {
    /// Adds the lines of a message. Without lines, nothing waits, so its cost is granted at once.
    pub(crate) fn push(&mut self, lines: VecDeque<TaskLogLine>, cost: u64) {
        if lines.is_empty() {
            self.to_grant += cost;
        } else {
            self.queue.push_back((lines, cost));
        }
    }

    /// Number of unread messages.
    pub(crate) fn queue_length(&self) -> usize {
        self.queue.len()
    }

    fn pop(&mut self) -> Option<TaskLogLine> {
        let (lines, cost) = self.queue.front_mut()?;
        let line = lines.pop_front();
        if lines.is_empty() {
            self.to_grant += *cost;
            self.queue.pop_front();
        }
        line
    }

    /// Time of the next unread line.
    fn next_time(&self) -> Option<Timestamp> {
        let (lines, _) = self.queue.front()?;
        lines.front().map(|task_line| task_line.line.timestamp)
    }

    /// Whether the node may still send existing lines. They could be earlier than those of others.
    fn is_awaited(&self) -> bool {
        self.queue.is_empty() && !self.is_done && !self.has_caught_up
    }

    /// Stops waiting for the node. The reader calls this after it has waited too long for lines.
    pub(crate) fn skip_if_silent(&mut self) {
        if self.is_awaited() {
            self.has_caught_up = true;
        }
    }
}
