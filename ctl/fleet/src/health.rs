//! Decides in which order nodes are restarted, and whether one has survived that.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::control::ListTasksRequest;
use proto::convert::NodeView;
use tokio::time::Instant;
use types::node::NodeState;
use types::{NodeId, Task, TaskId, TaskState, Timestamp};

use crate::swarm::{OUTAGE_MAX, Swarm, retry};

/// How long a restarted node must be healthy before the next one follows.
const STABLE_TIME: Duration = Duration::from_secs(10);
/// A service with a failure in this time may fail again without the fault of an upgrade.
const RECENT_FAILURE: Duration = Duration::from_secs(600);

/// Sorts nodes for an upgrade: one worker, the followers, the leader, and the other workers. A
/// broken release thus shows on the node that matters least, and managers precede most workers.
pub(crate) fn sort_for_upgrade<T>(items: &mut [T], view: impl Fn(&T) -> &NodeView) {
    let is_worker = |item: &T| view(item).node.manager_status.is_none();
    items.sort_by_key(|item| (is_worker(item), view(item).is_leader, view(item).node.hostname()));
    if let Some(first_worker) = items.iter().position(is_worker) {
        items[..=first_worker].rotate_right(1);
    }
}

/// Fails unless there is a leader that reaches all other managers, except for those in `excused`.
fn check_managers(nodes: &[NodeView], excused: Option<NodeId>) -> Result<(), Error> {
    let is_missing = |view: &&NodeView| {
        let is_working =
            (view.is_leader || view.is_reachable) && view.node.status.state == NodeState::Ready;
        view.node.manager_status.is_some() && !is_working && excused != Some(view.node.id)
    };
    match nodes.iter().find(is_missing) {
        Some(view) => {
            Err(Error::Failed(format!("manager {} is unreachable", view.node.hostname())))
        }
        None if nodes.iter().any(|view| view.is_leader) => Ok(()),
        None => Err(Error::Failed("the swarm has no leader".to_owned())),
    }
}

/// Waits until the swarm can lose a manager for a moment. The state of `excused` is ignored.
pub(crate) async fn wait_for_managers(swarm: &Swarm, excused: Option<NodeId>) -> Result<(), Error> {
    retry(OUTAGE_MAX, async || check_managers(&swarm.call(Connection::list_nodes).await?, excused))
        .await
}

/// Like [`wait_for_managers`] before a command shows any progress, so it says why it waits.
pub(crate) async fn begin_with_managers(swarm: &Swarm) -> Result<(), Error> {
    if let Err(problem) = check_managers(&swarm.nodes().await?, None) {
        ctl_client::output::note(format_args!(
            "waiting, because {problem}: repair it, or run `swarmctl node demote`"
        ));
    }
    wait_for_managers(swarm, None).await
}

/// The state that a node must reach after the restart of its daemon.
pub(crate) struct Expectation {
    node: NodeId,
    version: String,
    was_isolated: bool,
    /// The tasks that must not fail.
    tasks: BTreeSet<TaskId>,
    healthy_since: Option<Instant>,
}

impl Expectation {
    /// Records the state before the restart.
    pub(crate) async fn new(swarm: &Swarm, view: &NodeView, version: &str) -> Result<Self, Error> {
        let node = view.node.id;
        let tasks = swarm.persist(async |connection| tasks_on(connection, node).await).await?;
        Ok(Self {
            node,
            version: version.to_owned(),
            was_isolated: view.node.status.is_isolated(),
            tasks: stable_tasks(&tasks, Timestamp::now()),
            healthy_since: None,
        })
    }

    /// Looks at the swarm once. Fails with the reason unless it has been healthy for long enough.
    pub(crate) async fn check(&mut self, swarm: &Swarm) -> Result<(), Error> {
        let observed = swarm.call(async |connection| {
            self.compare(&connection.list_nodes().await?, &tasks_on(connection, self.node).await?)
        });
        let result = observed.await;
        if result.is_err() {
            self.healthy_since = None;
            return result;
        }
        if self.healthy_since.get_or_insert_with(Instant::now).elapsed() < STABLE_TIME {
            return Err(Error::Failed(
                "the node is healthy, but not yet for 10 seconds".to_owned(),
            ));
        }
        Ok(())
    }

    fn compare(&self, nodes: &[NodeView], tasks: &[Task]) -> Result<(), Error> {
        let failed = |problem: String| Err(Error::Failed(problem));
        let Some(NodeView { node, .. }) = nodes.iter().find(|view| view.node.id == self.node)
        else {
            return failed("the node was removed".to_owned());
        };
        if node.status.state != NodeState::Ready
            || (node.status.is_isolated() && !self.was_isolated)
        {
            return failed(format!("the node is {}", node.status.summary()));
        }
        if node.engine_version() != self.version {
            return failed(format!("the node has version {}", node.engine_version()));
        }
        if let Some(task) =
            tasks.iter().find(|task| self.tasks.contains(&task.id) && has_failed(task))
        {
            return failed(format!("task {} has failed: {}", task.name(), task.status.err));
        }
        check_managers(nodes, None)
    }
}

async fn tasks_on(connection: &Connection, node: NodeId) -> Result<Vec<Task>, Error> {
    let request = ListTasksRequest { nodes: vec![node.to_string()], ..ListTasksRequest::default() };
    Ok(connection.control().list_tasks(request).await?.into_tasks()?)
}

/// Tasks that a user stops or replaces in the meantime do not count as failed.
fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Orphaned)
}

/// The running tasks, except those of jobs and of services that have failed recently.
fn stable_tasks(tasks: &[Task], now: Timestamp) -> BTreeSet<TaskId> {
    let failures = tasks.iter().filter(|task| {
        has_failed(task) && now.since(task.status.timestamp.unless_ahead(now)) < RECENT_FAILURE
    });
    let unstable: BTreeSet<_> = failures.map(|task| task.service_id).collect();
    let is_stable = |task: &&Task| {
        task.status.state == TaskState::Running
            && !task.is_meant_to_complete()
            && !unstable.contains(&task.service_id)
    };
    tasks.iter().filter(is_stable).map(|task| task.id).collect()
}

#[cfg(test)]
mod tests {
    use types::node::ManagerStatus;

    use super::*;

    /// Each letter is a node, numbered from 1: the `L`eader, a `f`ollower, an `u`nreachable manager
    /// or a `w`orker.
    fn nodes(roles: &str) -> Vec<NodeView> {
        let view = |(role, number)| {
            let mut node = types::testing::node(number);
            node.status.state = NodeState::Ready;
            node.manager_status = (role != 'w').then(ManagerStatus::default);
            NodeView { node, is_leader: role == 'L', is_reachable: role == 'f' }
        };
        roles.chars().zip(1..).map(view).collect()
    }

    #[test]
    fn one_worker_precedes_the_managers() {
        for (roles, expected) in
            [("Lffww", "n4 n2 n3 n1 n5"), ("wLw", "n1 n2 n3"), ("Lf", "n2 n1"), ("", "")]
        {
            let mut views = nodes(roles);
            sort_for_upgrade(&mut views, |view| view);
            let names: Vec<_> = views.iter().map(|view| view.node.hostname()).collect();
            assert_eq!(names.join(" "), expected, "{roles}");
        }
    }

    #[test]
    fn all_managers_are_needed() {
        for (roles, excused, is_ok) in
            [("Lfw", 9, true), ("Lfu", 9, false), ("Lfu", 3, true), ("ff", 9, false)]
        {
            let result = check_managers(&nodes(roles), Some(NodeId::from_number(excused)));
            assert_eq!(result.is_ok(), is_ok, "{roles} without {excused}");
        }
    }

    #[test]
    fn tasks_of_a_failing_service_are_not_expected_to_run() {
        let task = |number, state| {
            let mut task = types::testing::task(number);
            task.status.state = state;
            task.status.timestamp = Timestamp::from_secs(1000);
            task
        };
        let tasks = [task(1, TaskState::Running), task(2, TaskState::Failed)];
        assert_eq!(stable_tasks(&tasks, Timestamp::from_secs(1010)), BTreeSet::new());
        assert_eq!(stable_tasks(&tasks, Timestamp::from_secs(2000)), [tasks[0].id].into());
    }
}
