//! Selects the task whose container a user means by a key: a task's ID or name, the name of a
//! service with one running task, or a unique ID prefix.

use crate::{Task, TaskState};

/// Maximum number of candidates in an error.
const CANDIDATES_MAX: usize = 10;

/// The task that a key selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Selected<'a> {
    pub task: &'a Task,
    /// Whether no task outside of the searched list can match better: the key is the ID of the
    /// task, or its name while it is the running task of its slot.
    pub is_exact: bool,
}

/// Several tasks match a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key:?} matches {count} tasks: select one of {}", .candidates.join(", "))]
pub struct Ambiguous {
    pub key: String,
    pub count: usize,
    /// The first matching tasks in sorted order: their names, or their IDs if they share the name.
    pub candidates: Vec<String>,
}

/// Selects one of `tasks`. Running tasks are preferred: the others only offer logs and files.
pub fn select<'a>(tasks: &[&'a Task], key: &str) -> Result<Option<Selected<'a>>, Ambiguous> {
    let is_named = |task: &Task| task.name().eq_ignore_ascii_case(key);
    let is_of_service = |task: &Task| task.service_name.eq_ignore_ascii_case(key);
    let has_prefix = |task: &Task| !key.is_empty() && task.id.as_str().starts_with(key);
    if let Some(task) = tasks.iter().copied().find(|task| task.id.as_str() == key) {
        return Ok(Some(Selected { task, is_exact: true }));
    }
    let named_tasks = matching(tasks, is_named);
    if !named_tasks.is_empty() {
        let newest_task = named_tasks.iter().max_by_key(|task| task.meta.created_at);
        let task =
            only_running(&named_tasks, key, |task| task.id.to_string())?.or(newest_task.copied());
        return Ok(task.map(|task| Selected {
            task,
            is_exact: task.is_local() || (task.is_runnable() && has_container(task)),
        }));
    }
    let task_of_service = only_running(&matching(tasks, is_of_service), key, Task::name)?;
    let task = match task_of_service {
        Some(task) => Some(task),
        None => match matching(tasks, has_prefix)[..] {
            [task] => Some(task),
            ref found => only_running(found, key, Task::name)?,
        },
    };
    Ok(task.map(|task| Selected { task, is_exact: false }))
}

fn matching<'a>(tasks: &[&'a Task], is_match: impl Fn(&Task) -> bool) -> Vec<&'a Task> {
    tasks.iter().copied().filter(|task| is_match(task)).collect()
}

/// The only running task; an error if there are several, which `name` describes. If an update runs
/// an old and a new task at once, only the new one counts.
fn only_running<'a>(
    tasks: &[&'a Task],
    key: &str,
    name: impl Fn(&Task) -> String,
) -> Result<Option<&'a Task>, Ambiguous> {
    let mut running = matching(tasks, has_container);
    if running.iter().any(|task| task.is_runnable()) {
        running.retain(|task| task.is_runnable());
    }
    match running[..] {
        [] => Ok(None),
        [task] => Ok(Some(task)),
        _ => {
            let mut candidates: Vec<String> = running.iter().map(|task| name(task)).collect();
            candidates.sort();
            candidates.truncate(CANDIDATES_MAX);
            Err(Ambiguous { key: key.to_owned(), count: running.len(), candidates })
        }
    }
}

/// Whether the container of a task is starting or running.
#[must_use]
pub fn has_container(task: &Task) -> bool {
    (TaskState::Starting..=TaskState::Running).contains(&task.status.state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TaskStatus, Timestamp};

    /// `number` is the creation time, and the high bits of the ID, so that ID prefixes differ.
    fn task(number: u128, name: (&str, u64), state: TaskState, desired_state: TaskState) -> Task {
        let (service_name, slot) = name;
        let mut task = Task {
            service_name: service_name.to_owned(),
            slot,
            desired_state,
            status: TaskStatus { state, ..TaskStatus::default() },
            ..crate::testing::task(number << 100)
        };
        task.meta.created_at = Timestamp(u64::try_from(number).unwrap());
        task
    }

    #[test]
    fn keys_select_running_tasks_first() {
        use TaskState::{Failed, Preparing, Running, Shutdown, Starting};
        let tasks = [
            task(1, ("web", 1), Running, Running),
            task(2, ("web", 2), Running, Running),
            task(3, ("db", 1), Failed, Shutdown),
            task(4, ("db", 1), Starting, Running),
            // A new task has replaced an old one that still runs.
            task(5, ("api", 1), Running, Shutdown),
            task(6, ("api", 1), Running, Running),
            task(7, ("job", 1), Failed, Shutdown),
            task(8, ("job", 1), Preparing, Running),
            task(9, ("job", 2), Failed, Shutdown),
        ];
        let id = |number: usize| tasks[number - 1].id.as_str();
        let prefix = |number: usize| &id(number)[..12];
        // A selection is the number of the task, and whether the match is exact.
        for (key, expected) in [
            (id(1), Ok(Some((1, true)))),
            ("web.2", Ok(Some((2, true)))),
            ("WEB.2", Ok(Some((2, true)))),
            ("db.1", Ok(Some((4, true)))),
            ("db", Ok(Some((4, false)))),
            ("api", Ok(Some((6, false)))),
            ("api.1", Ok(Some((6, true)))),
            (id(3), Ok(Some((3, true)))),
            (prefix(3), Ok(Some((3, false)))),
            ("job.1", Ok(Some((8, false)))),
            ("job.2", Ok(Some((9, false)))),
            ("job", Ok(None)),
            ("web.3", Ok(None)),
            ("", Ok(None)),
            ("web", Err(r#""web" matches 2 tasks: select one of web.1, web.2"#)),
            ("0", Err(r#""0" matches 4 tasks: select one of api.1, db.1, web.1, web.2"#)),
        ] {
            let references: Vec<&Task> = tasks.iter().collect();
            let selected = select(&references, key)
                .map(|found| {
                    found.map(|Selected { task, is_exact }| {
                        (tasks.iter().position(|other| other == task).unwrap() + 1, is_exact)
                    })
                })
                .map_err(|error| error.to_string());
            assert_eq!(selected, expected.map_err(str::to_owned), "{key}");
        }
    }
}
