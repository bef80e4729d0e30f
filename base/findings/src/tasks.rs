//! The reasons why tasks end, in the words that all commands and pages use.

use std::collections::{HashMap, HashSet};

use syntax::human;
use types::stack::STACK_LABEL;
use types::task::TaskCause;
use types::update::{UpdateCause, UpdateStatus};
use types::{Service, Task, TaskId, TaskState};

/// The reason why a task has failed or waits; empty without one.
#[must_use]
pub fn problem(task: &Task) -> String {
    let error = &task.status.err;
    match task.status.state {
        TaskState::Failed => ending(task.status.cause, error),
        TaskState::Rejected => format!("could not start: {error}"),
        _ => error.clone(),
    }
}

/// The [`problem`] of a task, with the limit if it has run out of memory.
pub(crate) fn failure(task: &Task) -> String {
    problem(task) + &memory_limit(task)
}

fn is_out_of_memory(task: &Task) -> bool {
    task.status.container_status.as_ref().is_some_and(|container| container.oom_killed)
}

/// The end of a sentence about a task that has run out of memory; empty for other tasks.
pub(crate) fn memory_limit(task: &Task) -> String {
    match task.spec.resources.limits.memory_bytes {
        _ if !is_out_of_memory(task) => String::new(),
        0 => "; it has no memory limit, and its node has run out of memory".to_owned(),
        bytes => format!("; it has reached its memory limit of {}", human::memory(bytes)),
    }
}

/// The first step after a task of the service has failed.
pub(crate) fn remedy(service: &Service, task: &Task) -> String {
    let name = &service.spec.name;
    if !matches!(task.status.state, TaskState::Failed | TaskState::Complete) {
        format!("see `swarmctl service ps {name}`")
    } else if !is_out_of_memory(task) {
        format!("see `swarmctl service logs --tail 20 {name}`")
    } else if task.spec.resources.limits.memory_bytes == 0 {
        "find the largest tasks with `swarmctl stats`, and limit their memory".to_owned()
    } else if service.spec.labels.contains_key(STACK_LABEL) {
        // The next deployment of a stack would undo the flag.
        "let it use less, or deploy it with a higher `deploy.resources.limits.memory`".to_owned()
    } else {
        format!("let it use less, or run `swarmctl service update --limit-memory SIZE {name}`")
    }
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

/// The name and the end of the task that has failed an update, if it is among `tasks`.
#[must_use]
pub fn update_failure(status: &UpdateStatus, tasks: &[Task]) -> Option<String> {
    let Some(UpdateCause::TaskFailed(id)) = status.cause else { return None };
    let task = tasks.iter().find(|task| task.id == id && !task.status.err.is_empty())?;
    Some(format!("{} {}", task.name(), failure(task)))
}

/// The message of an update. A headline with the ID of a task is replaced by the end of that task.
#[must_use]
pub fn update_message(status: &UpdateStatus, tasks: &[Task]) -> String {
    match update_failure(status, tasks) {
        Some(failure) => status.message.replacen(&status.headline(), &failure, 1),
        None => status.message.clone(),
    }
}

/// Turns the error of a task into the rest of a sentence that starts with its name, such as
/// `exited with code 1`.
#[must_use]
pub fn ending(cause: Option<TaskCause>, error: &str) -> String {
    sentence(cause, error, Verbs { exit: "exited", fail: "failed" })
}

/// Like [`ending`], for an error with which several tasks have ended in turn.
#[must_use]
pub fn repeated_ending(cause: Option<TaskCause>, error: &str) -> String {
    sentence(cause, error, Verbs { exit: "keeps exiting", fail: "keeps failing" })
}

#[derive(Clone, Copy)]
struct Verbs {
    exit: &'static str,
    fail: &'static str,
}

fn sentence(cause: Option<TaskCause>, error: &str, Verbs { exit, fail }: Verbs) -> String {
    let cause = cause.unwrap_or(TaskCause::Other);
    match (cause, cause.detail(error)) {
        (TaskCause::Exited(code), "") => format!("{exit} with code {code}"),
        (TaskCause::Exited(code), detail) => format!("{exit} with code {code} ({detail})"),
        (TaskCause::Unhealthy, detail) => format!("{fail} its health check: {detail}"),
        (TaskCause::Lost | TaskCause::Missing, _) => {
            "was lost: its machine has rebooted, or its shim process was killed".to_owned()
        }
        (TaskCause::Other, "") => "failed".to_owned(),
        (TaskCause::Other, detail) => format!("{fail}: {detail}"),
    }
}

#[cfg(test)]
mod tests {
    use types::Timestamp;
    use types::update::UpdateState;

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

    #[test]
    fn errors_become_sentences() {
        for (cause, detail, once, repeated) in [
            (TaskCause::Exited(1), "", "exited with code 1", "keeps exiting with code 1"),
            (
                TaskCause::Exited(137),
                "out of memory",
                "exited with code 137 (out of memory)",
                "keeps exiting with code 137 (out of memory)",
            ),
            (
                TaskCause::Unhealthy,
                "exit code 1: no database",
                "failed its health check: exit code 1: no database",
                "keeps failing its health check: exit code 1: no database",
            ),
            (
                TaskCause::Other,
                "No such container",
                "failed: No such container",
                "keeps failing: No such container",
            ),
            (TaskCause::Other, "", "failed", "failed"),
        ] {
            let error = cause.error(detail);
            assert_eq!(ending(Some(cause), &error), once);
            assert_eq!(repeated_ending(Some(cause), &error), repeated);
        }
        assert!(ending(Some(TaskCause::Lost), "").contains("has rebooted"));
    }

    #[test]
    fn paused_update_names_its_task_and_keeps_its_remark() {
        let mut task = types::testing::task(1);
        task.slot = 1;
        task.status.state = TaskState::Rejected;
        task.status.err = "no image".to_owned();
        let status = UpdateStatus::default()
            .with_state(UpdateState::Paused, Some(UpdateCause::TaskFailed(task.id)))
            .with_remark(Some("no previous spec"));
        assert_eq!(update_message(&status, &[]), status.message);
        assert_eq!(
            update_message(&status, &[task]),
            "web.1 could not start: no image; no previous spec"
        );
    }
}
