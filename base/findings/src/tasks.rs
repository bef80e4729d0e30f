//! The reasons why tasks end, in the words that all commands and pages use.

use types::task::TaskCause;
use types::update::{UpdateCause, UpdateStatus};
use types::{Task, TaskState};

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

/// The name and the end of the task that has failed an update, if it is among `tasks`.
#[must_use]
pub fn update_failure(status: &UpdateStatus, tasks: &[Task]) -> Option<String> {
    let Some(UpdateCause::TaskFailed(id)) = status.cause else { return None };
    let task = tasks.iter().find(|task| task.id == id && !task.status.err.is_empty())?;
    Some(format!("{} {}", task.name(), problem(task)))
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
    use types::update::UpdateState;

    use super::*;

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
