//! How commands such as `stop` and `kill` treat the container of a task. Its service decides when
//! it exists and runs, so users can only end it.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::object::described;
use proto::containers::containers_client::ContainersClient;
use proto::containers::{KillRequest, StopRequest};
use proto::local::local_containers_client::LocalContainersClient;
use tonic::{Code, Status};
use types::container_spec::Signal;

/// The container of a task, on any node.
pub(crate) struct TaskContainer {
    client: ContainersClient,
    /// The name or ID with which the user has selected the task.
    key: String,
    service: String,
    is_running: bool,
}

impl TaskContainer {
    pub(crate) async fn find(connection: &Connection, key: &str) -> Result<Option<Self>, Error> {
        let inspected = match described(&connection.container(key)?).await {
            Err(error) if error.is_missing() => return Ok(None),
            inspected => inspected?,
        };
        let config = &inspected.config;
        let label = |name| config.labels.get(&format!("com.docker.swarm.{name}"));
        let (Some(id), Some(service)) = (label("task.id"), label("service.name")) else {
            return Ok(None);
        };
        Ok(Some(Self {
            // The ID selects this task, while its replacement would have the same name.
            client: connection.container(id)?,
            key: key.to_owned(),
            service: service.clone(),
            is_running: inspected.state.running,
        }))
    }

    /// The error for an operation that must be made on the service instead of its task.
    pub(super) fn refusal(&self) -> Error {
        let Self { key, service, .. } = self;
        Error::Failed(format!(
            "{key} is managed as service {service}: use `swarmctl service scale`, `service update` or \
             `service rm`"
        ))
    }

    /// Sends a signal to its program. Waits for the end after SIGKILL.
    pub(super) async fn kill(&self, signal: Signal) -> Result<(), Error> {
        self.check_key_is_not_service()?;
        self.client.kill(KillRequest { signal: signal.number() }).await?;
        Ok(())
    }

    /// Sends the stop signal, and SIGKILL after the grace period.
    pub(super) async fn stop(
        &self,
        signal: Option<Signal>,
        grace: Option<Duration>,
    ) -> Result<(), Error> {
        if !self.is_running {
            return Ok(());
        }
        self.check_key_is_not_service()?;
        let request = StopRequest {
            signal: signal.map(Signal::number),
            grace_period: grace.map(|grace| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX)),
        };
        match self.client.stop(request).await {
            // The service has already removed the container.
            Err(status) if status.code() == Code::NotFound => Ok(()),
            stopped => Ok(stopped.map(drop)?),
        }
    }

    /// Fails if the key is the name of the service. The user then expects the service to stay
    /// stopped, but the service would replace the task.
    fn check_key_is_not_service(&self) -> Result<(), Error> {
        if self.key == self.service {
            return Err(self.refusal());
        }
        Ok(())
    }
}

/// Sends a request about the files of a container to this node. If the container is not here, sends
/// it to the node of the task with this key. The flag is true if this node has answered.
pub(crate) async fn on_its_node<T>(
    connection: &Connection,
    key: &str,
    request: impl AsyncFn(LocalContainersClient) -> Result<T, Status>,
) -> Result<(T, bool), Error> {
    if !connection.is_remote() {
        match request(connection.local_containers()?).await {
            Err(status) if status.code() == Code::NotFound => {}
            response => return Ok((response?, true)),
        }
    }
    Ok((request(connection.files_of_task(key)?).await?, false))
}
