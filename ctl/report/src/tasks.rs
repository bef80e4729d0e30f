//! The names and states of tasks. A *trial* is a canary or blue-green update.

use std::collections::{HashMap, HashSet};

pub use findings::tasks::{ending, problem, update_failure, update_message};
use proto::logs::LogLine;
use types::task::GLOBAL_SLOT;
use types::task_key::CANDIDATE_SUFFIX;
use types::trial::Side;
use types::{Service, Task, TaskId, TaskState};

/// Whether the task has the new version in an open trial of its service.
#[must_use]
pub fn is_candidate(service: &Service, task: &Task) -> bool {
    service.open_trial().is_some() && service.side(task) == Side::Candidate
}

/// The name with which commands select a task.
#[must_use]
pub fn name(service: Option<&Service>, task: &Task) -> String {
    let is_candidate = service.is_some_and(|service| is_candidate(service, task));
    task.name() + if is_candidate { CANDIDATE_SUFFIX } else { "" }
}

/// The name that the task of a line had; `None` unless that task is removed.
#[must_use]
pub fn name_of_removed(service_name: &str, line: &LogLine) -> Option<String> {
    Some(match line.slot? {
        GLOBAL_SLOT => format!("{service_name}.{}", line.node_id),
        slot => format!("{service_name}.{slot}"),
    })
}

/// The tasks that have not started yet, and directly follow a failed task in their slot.
#[must_use]
pub fn restarting(tasks: &[Task]) -> HashSet<TaskId> {
    let mut slots = HashMap::<_, Vec<&Task>>::new();
    for task in tasks {
        // All tasks of a global service have slot 0, so their nodes distinguish them.
        let node = task.node_id.filter(|_| task.slot == 0);
        slots.entry((task.service_id, task.slot, node)).or_default().push(task);
    }
    let waiting = slots.into_values().filter_map(|mut slot| {
        slot.sort_by_key(|task| task.meta.creation());
        let [.., previous, newest] = slot[..] else { return None };
        let waits = newest.is_runnable() && newest.status.state < TaskState::Running;
        (waits
            && newest.status.err.is_empty()
            && matches!(previous.status.state, TaskState::Failed | TaskState::Rejected))
        .then_some(newest.id)
    });
    waiting.collect()
}

/// The task that has failed last. Its output explains why.
pub fn last_failed<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Option<&'a Task> {
    let failed = tasks
        .into_iter()
        .filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    failed.filter(|task| !task.was_lost()).max_by_key(|task| task.meta.creation())
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;

    #[test]
    fn only_the_waiting_successor_of_a_failed_task_is_restarting() {
        use TaskState::{Failed, Ready, Running, Shutdown};
        for (states, expected) in [
            (&[Failed, Ready][..], true),
            (&[Failed, Running], false),
            (&[Failed, Shutdown, Ready], false),
            (&[Ready], false),
        ] {
            let tasks = (1_u64..).zip(states).map(|(number, state)| {
                let mut task = Task { slot: 1, ..types::testing::task(number.into()) };
                task.meta.created_at = Timestamp(number);
                task.status.state = *state;
                task
            });
            assert_eq!(!restarting(&tasks.collect::<Vec<_>>()).is_empty(), expected, "{states:?}");
        }
    }
}
