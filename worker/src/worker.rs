//! A running worker: the agent with everything it needs.

use std::time::Duration;

use agent::{Agent, Options};
use background::TaskGroup;
use tokio_util::sync::CancellationToken;
use worker_api::ContainerParts;

use crate::volume_owners;

/// Time for the background tasks to end after a stop, before they are dropped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running worker. Dropping it stops it without notifying the managers; containers keep running.
pub struct Worker {
    tasks: TaskGroup,
    /// Canceled before the stop, to make the agent report that the node leaves the swarm.
    leaving: CancellationToken,
}

impl Worker {
    /// Starts a worker. It resumes the recorded tasks, with or without managers.
    #[must_use]
    pub fn start(options: Options, containers: Option<&ContainerParts>) -> Self {
        let tasks = TaskGroup::default();
        if let Some(containers) = containers {
            let volumes = containers.executor.volumes().clone();
            let following = volume_owners::follow(options.notices.subscribe(), volumes);
            tasks.spawn_endless("owners of volumes", following);
        }
        let agent = Agent::new(options);
        let leaving = agent.leaving();
        let running = agent.run(tasks.stopping());
        tasks.spawn("agent", async move { running.await.map_err(|error| failure::chain(&error)) });
        Self { tasks, leaving }
    }

    /// The background tasks, to which front ends add theirs. The worker fails if one of them fails.
    pub fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// Waits until the worker no longer works, and returns the reason. The caller must stop it.
    pub async fn failed(&self) -> String {
        self.tasks.failed().await
    }

    /// Stops the worker. Containers keep running. With `is_leaving`, it notifies the managers that
    /// the node will not return.
    pub async fn stop(&self, is_leaving: bool) {
        if is_leaving {
            self.leaving.cancel();
        }
        self.tasks.stop(STOP_TIMEOUT).await;
    }
}
