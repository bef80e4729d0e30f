//! Selects the task whose container a user means by a key: a task's ID or name, the name of a
//! service with one running task, or a unique ID prefix.

use crate::{Task, TaskState};

/// During a canary or blue-green update, a slot has two tasks. `web.1` then selects the stable one,
/// and this suffix the new one.
pub const CANDIDATE_SUFFIX: &str = ".candidate";

/// Maximum number of candidates in an error.
const CANDIDATES_MAX: usize = 10;

/// The task that a key selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Selected<'a> {
    pub task: &'a Task,
    /// Whether the key is the task's ID, or the name of a local container or of the running task of
    /// a slot. Otherwise a better match may exist outside of the searched list, on another node.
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

/// Selects one of `tasks`: by ID, by name, by service, or else by ID prefix. Running tasks are
/// preferred, because commands can only read the logs and files of the others.
pub fn select<'a>(tasks: &[&'a Task], key: &str) -> Result<Option<Selected<'a>>, Ambiguous> {
    let is_named = |task: &Task| task.name().eq_ignore_ascii_case(key);
    let is_of_service = |task: &Task| task.service_name.eq_ignore_ascii_case(key);
    let has_prefix = |task: &Task| !key.is_empty() && task.id.as_str().starts_with(key);
    if let Some(task) = tasks.iter().copied().find(|task| task.id.as_str() == key) {
        return Ok(Some(Selected { task, is_exact: true }));
    }
    let named_tasks = matching(tasks, is_named);
    if let Some(&newest) = named_tasks.iter().max_by_key(|task| task.meta.creation()) {
        let task = only_running(&named_tasks, key, |task| task.id.to_string())?.unwrap_or(newest);
        let runs_in_its_slot = task.is_runnable() && has_container(task);
        return Ok(Some(Selected { task, is_exact: task.is_local() || runs_in_its_slot }));
    }
    let inexact = |task| Selected { task, is_exact: false };
    if let Some(task) = only_running(&matching(tasks, is_of_service), key, Task::name)? {
        return Ok(Some(inexact(task)));
    }
    let prefixed_tasks = matching(tasks, has_prefix);
    // A unique prefix identifies its task like an ID, so that task need not run.
    if let [task] = prefixed_tasks[..] {
        return Ok(Some(inexact(task)));
    }
    Ok(only_running(&prefixed_tasks, key, Task::name)?.map(inexact))
}

fn matching<'a>(tasks: &[&'a Task], is_match: impl Fn(&Task) -> bool) -> Vec<&'a Task> {
    tasks.iter().copied().filter(|task| is_match(task)).collect()
}

/// The only running task; if there are several, an error that lists them with `describe`. If an
/// update runs an old and a new task at once, only the new one, which is runnable, counts.
fn only_running<'a>(
    tasks: &[&'a Task],
    key: &str,
    describe: impl Fn(&Task) -> String,
) -> Result<Option<&'a Task>, Ambiguous> {
    let mut running = matching(tasks, has_container);
    if running.iter().any(|task| task.is_runnable()) {
        running.retain(|task| task.is_runnable());
    }
    match running[..] {
        [] => Ok(None),
        [task] => Ok(Some(task)),
        _ => {
            let mut candidates: Vec<String> = running.iter().map(|task| describe(task)).collect();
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

    /// `number` is the creation time and high bits of the ID: IDs start with 0, and soon differ.
    fn task(number: u128, service: &str, slot: u64, state: TaskState, desired: TaskState) -> Task {
        let mut task = Task {
            service_name: service.to_owned(),
            slot,
            desired_state: desired,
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
            task(1, "web", 1, Running, Running),
            task(2, "web", 2, Running, Running),
            task(3, "db", 1, Failed, Shutdown),
            task(4, "db", 1, Starting, Running),
            // A new task has replaced an old one that still runs.
            task(5, "api", 1, Running, Shutdown),
            task(6, "api", 1, Running, Running),
            task(7, "job", 1, Failed, Shutdown),
            task(8, "job", 1, Preparing, Running),
            task(9, "job", 2, Failed, Shutdown),
        ];
        let id = |number: usize| tasks[number - 1].id.as_str();
        let prefix = |number: usize| &id(number)[..12];
        let exact = |number: usize| Ok(Some((number, true)));
        let inexact = |number: usize| Ok(Some((number, false)));
        let number_and_exactness = |selected: Selected<'_>| {
            (tasks.iter().position(|task| task == selected.task).unwrap() + 1, selected.is_exact)
        };
        let references: Vec<&Task> = tasks.iter().collect();
        for (key, expected) in [
            (id(1), exact(1)),
            ("web.2", exact(2)),
            ("WEB.2", exact(2)),
            ("db.1", exact(4)),
            ("db", inexact(4)),
            ("api", inexact(6)),
            ("api.1", exact(6)),
            (id(3), exact(3)),
            (prefix(3), inexact(3)),
            ("job.1", inexact(8)),
            ("job.2", inexact(9)),
            ("job", Ok(None)),
            ("web.3", Ok(None)),
            ("", Ok(None)),
            ("web", Err(r#""web" matches 2 tasks: select one of web.1, web.2"#)),
            ("0", Err(r#""0" matches 4 tasks: select one of api.1, db.1, web.1, web.2"#)),
        ] {
            let selected = select(&references, key).map_err(|error| error.to_string());
            let actual = selected.map(|found| found.map(number_and_exactness));
            assert_eq!(actual, expected.map_err(str::to_owned), "{key}");
        }
    }
}
