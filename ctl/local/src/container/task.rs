//! How commands such as `stop` and `kill` treat the container of a task. Its service decides when
//! it exists and runs, so users can only end it.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::connection::session::message;
use ctl_client::error::Error;
use ctl_client::output::object::described;
use proto::containers::containers_client::ContainersClient;
use proto::containers::exec_request::Request;
use proto::containers::{DetachExec, KillRequest, StartAttach, StopRequest, WaitRequest};
use proto::local::local_containers_client::LocalContainersClient;
use tonic::{Code, Status};
use types::ContainerSpec;
use types::container_spec::Signal;

/// The container of a task, on any node.
pub(crate) struct TaskContainer {
    client: ContainersClient,
    /// The name or ID with which the user has selected the task.
    key: String,
    service: String,
    is_running: bool,
    stop_signal: Signal,
    stop_grace: Duration,
}

impl TaskContainer {
    pub(crate) async fn find(connection: &Connection, key: &str) -> Result<Option<Self>, Error> {
        let inspected = match described(&connection.container(key)?).await {
            Err(Error::Refused(status))
                if matches!(status.code(), Code::NotFound | Code::Unimplemented) =>
            {
                return Ok(None);
            }
            inspected => inspected?,
        };
        let config = &inspected.config;
        let label = |name| config.labels.get(&format!("com.docker.swarm.{name}"));
        let (Some(id), Some(service)) = (label("task.id"), label("service.name")) else {
            return Ok(None);
        };
        let signal = config.stop_signal.parse().ok();
        let grace = config
            .stop_timeout
            .and_then(|seconds| syntax::duration::grace_period(&seconds.to_string()).ok());
        Ok(Some(Self {
            // The ID selects this task, while its replacement would have the same name.
            client: connection.container(id)?,
            key: key.to_owned(),
            service: service.clone(),
            is_running: inspected.state.running,
            stop_signal: signal.unwrap_or(Signal::TERM),
            stop_grace: grace.unwrap_or_else(|| ContainerSpec::default().stop_grace()),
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
        let request = KillRequest { signal: signal.number() };
        match self.client.kill(request).await {
            // An older daemon lacks this RPC, so the signal is sent through `attach` below.
            Err(status) if is_unknown_rpc(&status) => {}
            killed => return Ok(killed.map(drop)?),
        }
        self.signal_by_attach(signal).await?;
        match signal {
            Signal::KILL => self.wait().await,
            _ => Ok(()),
        }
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
            Err(status) if is_unknown_rpc(&status) => self.stop_by_signals(signal, grace).await,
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

    /// Stops the container with an older daemon, which lacks the RPC for that.
    async fn stop_by_signals(
        &self,
        signal: Option<Signal>,
        grace: Option<Duration>,
    ) -> Result<(), Error> {
        self.signal_by_attach(signal.unwrap_or(self.stop_signal)).await?;
        let grace = grace.unwrap_or(self.stop_grace);
        if let Ok(ended) = tokio::time::timeout(grace, self.wait()).await {
            return ended;
        }
        match self.signal_by_attach(Signal::KILL).await {
            // The program has ended in the meantime.
            Err(Error::Refused(status)) if status.code() == Code::FailedPrecondition => {}
            killed => killed?,
        }
        self.wait().await
    }

    /// Sends a signal through a short session, which is authorized and audited as an `attach`.
    async fn signal_by_attach(&self, signal: Signal) -> Result<(), Error> {
        let requests = [
            Request::Attach(StartAttach::default()),
            Request::Signal(signal.number()),
            Request::Detach(DetachExec {}),
        ];
        let requests = futures::stream::iter(requests.map(message));
        let mut responses = self.client.attach(requests).await?;
        while responses.message().await?.is_some() {}
        Ok(())
    }

    async fn wait(&self) -> Result<(), Error> {
        match self.client.wait(WaitRequest::default()).await {
            // The service has already removed the container.
            Err(status) if status.code() == Code::NotFound => Ok(()),
            ended => Ok(ended.map(drop)?),
        }
    }
}

/// Whether the daemon may lack this RPC. An older daemon denies RPCs that it does not know,
/// which looks like a missing permission. If that is the cause, the fallback fails too.
fn is_unknown_rpc(status: &Status) -> bool {
    matches!(status.code(), Code::PermissionDenied | Code::Unimplemented)
}

/// Sends a request about the files of a container to this node. If the container is not here, sends
/// it to the node of the task with this key. The flag is true if this node has answered.
pub(crate) async fn on_its_node<T>(
    connection: &Connection,
    key: &str,
    request: impl AsyncFn(LocalContainersClient) -> Result<T, Status>,
) -> Result<(T, bool), Error> {
    let mut local_error = None;
    if !connection.is_remote() {
        match request(connection.local_containers()?).await {
            Ok(response) => return Ok((response, true)),
            Err(status) if status.code() == Code::NotFound => local_error = Some(status),
            Err(status) => return Err(status.into()),
        }
    }
    let response = request(connection.files_of_task(key)?).await;
    match (response, local_error) {
        (Ok(response), _) => Ok((response, false)),
        // An older daemon does not forward the request, and has searched its own node again.
        (Err(status), Some(missing)) if status.code() == Code::NotFound => {
            Err(Box::pin(explain_missing(connection, key, missing.into())).await)
        }
        (Err(status), _) => Err(status.into()),
    }
}

/// Explains why a request to the containers of this node has failed, if another node has the
/// container.
async fn explain_missing(connection: &Connection, key: &str, error: Error) -> Error {
    if error.is_missing()
        && let Ok(Some(_)) = TaskContainer::find(connection, key).await
    {
        let problem =
            "is on another node, which `swarmctl service ps` shows: run this command there";
        return Error::Failed(format!("container {key} {problem}"));
    }
    error
}
