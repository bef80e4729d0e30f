//! Waits until a drained node has no tasks, and shows the progress.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_spec::read;
use ctl_client::output;
use proto::control::ListTasksRequest;
use types::node::{Availability, NodeState};
use types::{Task, TaskState};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of tasks that a progress line names.
const NAMES_MAX: usize = 3;

/// Returns when no task holds resources on the node with this name or ID, and their replacements are
/// healthy. Fails at Ctrl-C.
pub(super) async fn wait(connection: &Connection, key: &str) -> Result<(), Error> {
    tokio::select! {
        result = watch(connection, key) => result,
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
            "\nThe node is still being drained.\nUse `swarmctl node ps {key}` to check progress."
        ))),
    }
}

async fn watch(connection: &Connection, key: &str) -> Result<(), Error> {
    let control = connection.control();
    let mut last_line = String::new();
    loop {
        let node = read(connection, key).await?;
        if node.spec.availability != Availability::Drain {
            let problem = format!("node {key} is {} again", node.spec.availability);
            return Err(Error::Failed(problem));
        }
        if node.status.state == NodeState::Down {
            let problem = format!("node {key} is down: its containers may still run");
            return Err(Error::Failed(problem));
        }
        let request =
            ListTasksRequest { nodes: vec![node.id.to_string()], ..ListTasksRequest::default() };
        let tasks = control.list_tasks(request).await?.into_tasks()?;
        let active: Vec<_> = tasks.iter().filter(|task| task.holds_resources()).collect();
        let starting =
            if active.is_empty() { starting_successor(connection, &tasks).await? } else { None };
        let line = match &starting {
            Some(task) => format!("waiting until {} is healthy", task.name()),
            None => progress(key, &active),
        };
        if line != last_line {
            output::note(&line);
            last_line = line;
        }
        if active.is_empty() && starting.is_none() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A task that follows one of the `ended` ones in its slot, and is about to run. One that finds no
/// node is not awaited, because the user has accepted that.
async fn starting_successor(
    connection: &Connection,
    ended: &[Task],
) -> Result<Option<Task>, Error> {
    let replicas = ended.iter().filter(|task| task.slot > 0 && task.job_iteration.is_none());
    let slots = BTreeSet::from_iter(replicas.map(|task| (task.service_id, task.slot)));
    let all = connection.control().list_tasks(ListTasksRequest::default()).await?.into_tasks()?;
    Ok(all.into_iter().find(|task| {
        let lacks_node = task.status.state == TaskState::Pending && !task.status.err.is_empty();
        slots.contains(&(task.service_id, task.slot))
            && task.is_runnable()
            && task.status.state < TaskState::Running
            && !lacks_node
    }))
}

fn progress(key: &str, active: &[&Task]) -> String {
    // A task that is still meant to run stays on the node until its replacement runs, or a
    // migration ends.
    let (waiting, stopping): (Vec<_>, Vec<_>) = active.iter().partition(|task| task.is_runnable());
    if active.is_empty() {
        return format!("node {key} is drained");
    }
    let names = |tasks: &[&&Task]| {
        let mut names: Vec<_> = tasks.iter().take(NAMES_MAX).map(|task| task.name()).collect();
        if tasks.len() > NAMES_MAX {
            names.push("...".to_owned());
        }
        names.join(", ")
    };
    let mut parts = vec![];
    if !waiting.is_empty() {
        parts.push(format!(
            "{} until replacements run or migrations end ({})",
            waiting.len(),
            names(&waiting)
        ));
    }
    if !stopping.is_empty() {
        parts.push(format!("{} stopping ({})", stopping.len(), names(&stopping)));
    }
    format!("node {key} has {} tasks: {}", active.len(), parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_tells_why_tasks_remain() {
        let task = |slot: u64, desired_state| Task {
            slot,
            desired_state,
            ..types::testing::task(slot.into())
        };
        let tasks = [
            task(1, TaskState::Running),
            task(2, TaskState::Shutdown),
            task(3, TaskState::Shutdown),
        ];
        let [first, second, third] = tasks.each_ref().map(Task::name);
        assert_eq!(
            progress("n1", &tasks.iter().collect::<Vec<_>>()),
            format!(
                "node n1 has 3 tasks: 1 until replacements run or migrations end ({first}), 2 stopping ({second}, {third})"
            )
        );
        assert_eq!(progress("n1", &[]), "node n1 is drained");
    }
}
