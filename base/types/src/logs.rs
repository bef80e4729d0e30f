//! Container logs: the selection of tasks and lines, and the lines.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::{Labels, NodeId, ServiceId, Task, TaskId, Timestamp};

/// How long nodes keep the logs of removed tasks, unless the swarm has another setting.
pub const RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);
pub const RETENTION_MAX: Duration = Duration::from_hours(365 * 24);

/// Selected tasks: all that match any of the lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSelector {
    /// All tasks of these services.
    pub services: BTreeSet<ServiceId>,
    pub tasks: BTreeSet<TaskId>,
    /// All tasks on these nodes.
    pub nodes: BTreeSet<NodeId>,
}

impl LogSelector {
    pub fn selects(&self, task: &Task) -> bool {
        self.tasks.contains(&task.id)
            || self.services.contains(&task.service_id)
            || task.node_id.is_some_and(|node| self.nodes.contains(&node))
    }

    /// Whether it selects a task of which only the IDs are left.
    pub fn selects_removed(&self, service: ServiceId, task: TaskId) -> bool {
        self.tasks.contains(&task) || self.services.contains(&service)
    }
}

/// Selected part of a task's logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Continue with new output.
    pub follow: bool,
    /// Number of lines from the end; `None` for all.
    pub tail: Option<u64>,
    /// Only lines since this time. As in Docker's API, zero means no limit.
    pub since: Timestamp,
    /// Only lines until this time; zero means no limit too.
    pub until: Timestamp,
    /// Include the labels and environment variables that the log driver selects.
    pub details: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Include the lines that nodes have kept of removed tasks.
    pub with_removed_tasks: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            follow: false,
            tail: None,
            since: Timestamp(0),
            until: Timestamp(0),
            details: false,
            stdout: true,
            stderr: true,
            with_removed_tasks: false,
        }
    }
}

/// Output stream of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStreamName {
    Stdout,
    Stderr,
}

/// A line of container output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Time at which the node read the line.
    pub timestamp: Timestamp,
    pub stream: LogStreamName,
    /// The line without its line break.
    pub text: Vec<u8>,
    /// Whether no line break followed the text: it is a part of a long line, or the last output.
    pub is_partial: bool,
    /// Labels and environment variables of the container, if requested.
    pub details: Labels,
}

/// A line with its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskLogLine {
    pub service_id: ServiceId,
    pub task_id: TaskId,
    pub node_id: NodeId,
    /// The slot of the task. Readers only receive it if the managers no longer know the task.
    pub slot: Option<u64>,
    pub line: LogLine,
}

/// Lines of several tasks, and errors about missing output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBatch {
    /// The lines of each task are in order; those of different tasks can be mixed.
    pub lines: Vec<TaskLogLine>,
    /// One error message for each task or node whose output is missing.
    pub incomplete: Vec<String>,
}
