//! Decodes assignment sets, the messages with what a node must run, and checks their order.
//!
//! The first set of a session is complete. The `applies_to` of each incremental set must equal the
//! `results_in` of the previous set. Otherwise the agent opens a new session, which starts with a
//! complete set again.
//!
//! ```text
//! kind          applies_to   results_in
//! complete      any          1            accepted
//! incremental   1            2            accepted
//! incremental   3            4            Mismatch: a set is missing
//! ```

use std::collections::BTreeMap;

use proto::ConvertError;
use proto::dispatcher::{self as wire, assignment_change::Change, assignments::Kind};
use types::{Task, TaskId, TraceContext};

use crate::content;

/// How an assignment set changes the tasks, endpoints, secrets and configs of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ApplyMode {
    /// Everything that the set does not mention stays.
    #[default]
    Merge,
    /// Everything that is missing in the set is removed.
    Replace,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether `updated_tasks` contains all tasks that the managers have assigned to the node.
    pub(crate) is_complete: bool,
    /// `Replace` for a complete set, but `Merge` if it is from an old state, to remove nothing.
    pub(crate) mode: ApplyMode,
    /// Store index of the managers' state; zero if unknown.
    pub(crate) version: u64,
    pub(crate) updated_tasks: Vec<Task>,
    /// Traces of new tasks.
    pub(crate) traces: BTreeMap<TaskId, TraceContext>,
    /// Tasks to stop and remove.
    pub(crate) removed_tasks: Vec<TaskId>,
    /// Changes of the endpoint table: networks, endpoints of tasks and services, peers, settings.
    pub(crate) endpoint_changes: Vec<Change>,
    pub(crate) contents: content::Changes,
    /// Tasks that this daemon cannot decode, with the reason.
    pub(crate) unreadable: Vec<(TaskId, ConvertError)>,
}

/// A set that does not follow the previous one: the session must be reopened. The "versions" in the
/// message are sequence numbers of sets, not store indexes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("received an assignment set for version {applies_to}, but the current version is {last:?}")]
pub(crate) struct Mismatch {
    applies_to: u64,
    last: Option<u64>,
}

/// Position in the sequence of assignment sets.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    /// The `results_in` of the last accepted set; `None` before the first one.
    last: Option<u64>,
}

impl Cursor {
    /// Checks that `set` follows the previous one, advances the cursor, and decodes the set.
    pub(crate) fn accept(&mut self, set: wire::Assignments) -> Result<Changes, Mismatch> {
        let is_complete = set.kind() == Kind::Complete;
        if !is_complete && self.last != Some(set.applies_to) {
            return Err(Mismatch { applies_to: set.applies_to, last: self.last });
        }
        self.last = Some(set.results_in);
        // An invalid trace is not a reason to reject a task.
        let traces = set.traces.iter().filter_map(|(task_id, bytes)| {
            let trace = TraceContext::from_bytes(bytes).ok()?;
            Some((task_id.parse().ok()?, trace))
        });
        let mut changes = Changes {
            is_complete,
            mode: if is_complete { ApplyMode::Replace } else { ApplyMode::Merge },
            version: set.version,
            traces: traces.collect(),
            ..Changes::default()
        };
        for change in set.changes {
            match change.change {
                Some(Change::UpdateTask(task)) => changes.add_task(*task),
                Some(Change::UpdateSecret(content)) => changes.contents.update_secret(content),
                Some(Change::RemoveSecret(content)) => changes.contents.remove_secret(content),
                Some(Change::UpdateConfig(content)) => changes.contents.update_config(content),
                Some(Change::RemoveConfig(content)) => changes.contents.remove_config(content),
                Some(Change::RemoveTask(id)) => match id.parse() {
                    Ok(id) => changes.removed_tasks.push(id),
                    Err(error) => {
                        tracing::error!(%error, "ignored task removal with invalid task ID")
                    }
                },
                Some(
                    change @ (Change::UpdateNetwork(_)
                    | Change::RemoveNetwork(_)
                    | Change::UpdateEndpoint(_)
                    | Change::RemoveEndpoint(_)
                    | Change::UpdateService(_)
                    | Change::RemoveService(_)
                    | Change::UpdatePeer(_)
                    | Change::RemovePeer(_)
                    | Change::NetworkSettings(_)),
                ) => changes.endpoint_changes.push(change),
                // Protobuf decodes a kind of change that only a newer daemon knows as `None`.
                None => tracing::warn!("ignored an assignment of an unknown kind"),
            }
        }
        Ok(changes)
    }
}

impl Changes {
    fn add_task(&mut self, task: proto::objects::Task) {
        let id = task.id.parse();
        match (Task::try_from(task), id) {
            (Ok(task), _) => self.updated_tasks.push(task),
            (Err(error), Ok(id)) => self.unreadable.push((id, error)),
            (Err(error), Err(_)) => tracing::error!(%error, "ignored task with invalid ID"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(kind: Kind, applies_to: u64, results_in: u64) -> wire::Assignments {
        wire::Assignments {
            kind: kind.into(),
            applies_to,
            results_in,
            ..wire::Assignments::default()
        }
    }

    #[test]
    fn assignment_sets_must_be_consecutive() {
        let mut cursor = Cursor::default();
        assert!(cursor.accept(set(Kind::Incremental, 0, 1)).is_err(), "a first set is complete");
        assert!(cursor.accept(set(Kind::Complete, 0, 5)).unwrap().is_complete);
        assert!(!cursor.accept(set(Kind::Incremental, 5, 6)).unwrap().is_complete);
        let error = cursor.accept(set(Kind::Incremental, 7, 8)).unwrap_err();
        assert_eq!(error, Mismatch { applies_to: 7, last: Some(6) });
        assert!(cursor.accept(set(Kind::Incremental, 5, 6)).is_err(), "a repeated set is refused");
    }

    #[test]
    fn unreadable_task_keeps_its_id_and_invalid_removal_is_ignored() {
        let mut complete_set = set(Kind::Complete, 0, 1);
        let task = proto::objects::Task {
            id: TaskId::from_number(3).to_string(),
            service_id: "no id".to_owned(),
            ..Default::default()
        };
        let invalid = [Change::UpdateTask(Box::new(task)), Change::RemoveTask("no id".to_owned())];
        complete_set.changes =
            invalid.map(|change| wire::AssignmentChange { change: Some(change) }).into();
        let changes = Cursor::default().accept(complete_set).unwrap();
        assert_eq!(changes.unreadable[0].0, TaskId::from_number(3));
        assert!(changes.updated_tasks.is_empty() && changes.removed_tasks.is_empty());
    }
}
