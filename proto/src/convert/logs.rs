//! Conversions of container logs.

use std::collections::BTreeSet;
use std::str::FromStr;

use types::Timestamp;
use types::logs::{LogBatch, LogLine, LogOptions, LogSelector, LogStreamName, TaskLogLine};

use super::ConvertError;
use super::field::decode;
use super::message::enums;
use crate::{control, logs};

enums! {
    LogStreamName = logs::LogStream { Stdout, Stderr }
}

impl From<&LogSelector> for logs::LogSelector {
    fn from(selector: &LogSelector) -> Self {
        Self {
            service_ids: selector.services.iter().map(ToString::to_string).collect(),
            task_ids: selector.tasks.iter().map(ToString::to_string).collect(),
            node_ids: selector.nodes.iter().map(ToString::to_string).collect(),
        }
    }
}

impl From<logs::LogSelector> for LogSelector {
    /// Invalid IDs are dropped, because no task can have them. An empty selector selects no task.
    fn from(selector: logs::LogSelector) -> Self {
        fn ids<T: FromStr + Ord>(texts: &[String]) -> BTreeSet<T> {
            texts.iter().filter_map(|id| id.parse().ok()).collect()
        }
        Self {
            services: ids(&selector.service_ids),
            tasks: ids(&selector.task_ids),
            nodes: ids(&selector.node_ids),
        }
    }
}

impl From<LogOptions> for logs::LogOptions {
    fn from(options: LogOptions) -> Self {
        Self {
            follow: options.follow,
            tail: options.tail,
            since: options.since.0,
            no_stdout: !options.stdout,
            no_stderr: !options.stderr,
            until: options.until.0,
            details: options.details,
            with_removed_tasks: options.with_removed_tasks,
        }
    }
}

impl From<logs::LogOptions> for LogOptions {
    fn from(options: logs::LogOptions) -> Self {
        Self {
            follow: options.follow,
            tail: options.tail,
            since: Timestamp(options.since),
            stdout: !options.no_stdout,
            stderr: !options.no_stderr,
            until: Timestamp(options.until),
            details: options.details,
            with_removed_tasks: options.with_removed_tasks,
        }
    }
}

impl From<TaskLogLine> for logs::LogLine {
    fn from(task_line: TaskLogLine) -> Self {
        let TaskLogLine { service_id, task_id, node_id, slot, line } = task_line;
        Self {
            service_id: service_id.to_string(),
            task_id: task_id.to_string(),
            node_id: node_id.to_string(),
            slot,
            timestamp: line.timestamp.0,
            stream: logs::LogStream::from(line.stream).into(),
            line: line.text,
            is_partial: line.is_partial,
            details: line.details,
        }
    }
}

impl TryFrom<logs::LogLine> for TaskLogLine {
    type Error = ConvertError;

    fn try_from(message: logs::LogLine) -> Result<Self, ConvertError> {
        // This borrows the message, so it precedes the moves of its fields.
        let stream = message.stream().into();
        Ok(Self {
            service_id: decode("service_id", message.service_id)?,
            task_id: decode("task_id", message.task_id)?,
            node_id: decode("node_id", message.node_id)?,
            slot: message.slot,
            line: LogLine {
                timestamp: Timestamp(message.timestamp),
                stream,
                text: message.line,
                is_partial: message.is_partial,
                details: message.details,
            },
        })
    }
}

impl From<LogBatch> for control::ServiceLogsResponse {
    fn from(batch: LogBatch) -> Self {
        Self {
            lines: batch.lines.into_iter().map(Into::into).collect(),
            incomplete: batch.incomplete,
        }
    }
}

impl From<control::ServiceLogsResponse> for LogBatch {
    /// Lines with invalid IDs are dropped, so that the other lines are still shown.
    fn from(response: control::ServiceLogsResponse) -> Self {
        let lines = response.lines.into_iter().filter_map(|line| line.try_into().ok()).collect();
        Self { lines, incomplete: response.incomplete }
    }
}
