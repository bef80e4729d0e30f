//! The state of the swarm, as `swarmctl` shows it on a node.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Node;
use crate::wait_ok;

/// A row of `service ps --no-trunc`. Each field is the text of a column.
#[derive(Clone, Debug)]
pub struct Task {
    pub id: String,
    /// For example `web.1`.
    pub name: String,
    /// Hostname of the task's node. Empty until the task is assigned.
    pub node: String,
    /// For example `Shutdown`.
    pub desired_state: String,
    /// The current state without its age, for example `Running`.
    pub state: String,
    /// `service ps` prints it in quotes, and leaves the column empty if the task has no error.
    pub error: String,
}

impl Task {
    fn parse(line: &str) -> Result<Self> {
        let row: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        let column = |name: &str| row[name].as_str().with_context(|| format!("no {name}: {line}"));
        let state_and_age = column("CurrentState")?;
        Ok(Self {
            id: column("ID")?.to_owned(),
            name: column("Name")?.to_owned(),
            node: column("Node")?.to_owned(),
            desired_state: column("DesiredState")?.to_owned(),
            state: state_and_age.split(' ').next().unwrap_or_default().to_owned(),
            error: column("Error")?.to_owned(),
        })
    }

    pub fn is_running(&self) -> bool {
        self.state == "Running"
    }
}

impl Node {
    /// All tasks of a service, sorted by name. The current task of a slot precedes its history.
    pub fn tasks(&self, service: &str) -> Result<Vec<Task>> {
        let rows = self.ctl(&["service", "ps", "--no-trunc", "--format", "json", service])?;
        rows.lines().map(Task::parse).collect()
    }

    /// Hostname of the leader, according to this manager.
    pub fn leader(&self) -> Result<String> {
        let nodes = self.ctl(&["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"])?;
        let leader = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
        leader.map(str::to_owned).with_context(|| format!("no leader in:\n{nodes}"))
    }

    /// Waits until `service ls` shows that a service has `count` replicas, and that all run.
    #[track_caller]
    pub fn wait_running(&self, service: &str, count: usize) {
        let replicas = format!("{count}/{count}");
        wait_ok(&format!("{service} to be at {replicas}"), || {
            let list = self.ctl(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"])?;
            // A remark such as "(max 1 per node)" can follow the numbers.
            let is_expected = |line: &str| {
                let mut columns = line.split(' ');
                columns.next() == Some(service) && columns.next() == Some(replicas.as_str())
            };
            ensure!(list.lines().any(is_expected), "{list}{:#?}", self.tasks(service));
            Ok(())
        });
    }

    /// Waits until a task of a service has this text in its error.
    #[track_caller]
    pub fn wait_task_error(&self, service: &str, expected: &str) {
        wait_ok(&format!("{expected:?} for {service}"), || {
            let tasks = self.tasks(service)?;
            ensure!(tasks.iter().any(|task| task.error.contains(expected)), "{tasks:#?}");
            Ok(())
        });
    }
}
