//! Waits until a drained node has no tasks, and shows the progress.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_spec::read;
use ctl_client::output;
use proto::control::ListTasksRequest;
use types::Task;
use types::node::{Availability, NodeState};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of tasks that a progress line names.
const NAMES_MAX: usize = 3;

/// Returns when no task holds resources on the node with this name or ID, or fails at Ctrl-C.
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
        let line = progress(key, &active);
        if line != last_line {
            output::note(&line);
            last_line = line;
        }
        if active.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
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
    use types::TaskState;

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
