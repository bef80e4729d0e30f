//! The names and states of tasks. A *trial* is a canary or blue-green update.

pub use findings::tasks::{ending, problem, restarting, update_failure, update_message};
use types::task_key::CANDIDATE_SUFFIX;
use types::trial::Side;
use types::{Service, Task, TaskState};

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

/// The task that has failed last. Its output explains why.
pub fn last_failed<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Option<&'a Task> {
    let failed = tasks
        .into_iter()
        .filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    failed.filter(|task| !task.was_lost()).max_by_key(|task| task.meta.creation())
}
