//! Finds the container of a request on any node, describes it, and provides clients for its node.

use std::sync::Arc;

use control_api::ControlApi;
use proto::CONTAINER_KEY;
use proto::containers::InspectRequest;
use proto::containers::containers_client::ContainersClient;
use proto::local::local_containers_client::LocalContainersClient;
use proto::rpc;
use serde::Deserialize;
use tonic::body::Body;
use tower::ServiceExt as _;
use transport::authorize::{Caller, Origin};
use types::{Labels, LogDriver, TaskId};
use worker_api::containers::{Containers, LocalContainer, container_id};

use crate::Error;
use crate::api::Parts;
use crate::request::Request;

/// Length of a complete container ID.
const ID_DIGITS: usize = 64;
/// Maximum size of a response of a node, such as a part of the logs.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// The container of a request, on any node. A *local* one belongs to no service.
#[derive(Clone)]
pub(super) struct Target {
    /// Local containers have an ID of this type too.
    pub(super) id: TaskId,
    /// The name or ID that the client has used.
    pub(super) key: String,
    /// `None` for the container of a task.
    pub(super) local: Option<Arc<LocalContainer>>,
    pub(super) api: Arc<Parts>,
    /// The caller, on whose behalf the node is called.
    origin: Origin,
}

/// The fields of the container's inspect document on which other calls depend.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Description {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: State,
    pub(super) config: Config,
    host_config: HostConfig,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct State {
    pub(super) status: String,
    running: bool,
    paused: bool,
    restarting: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Config {
    pub(super) tty: bool,
    pub(super) open_stdin: bool,
    #[serde(default)]
    pub(super) user: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    #[serde(default)]
    log_config: LogConfig,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LogConfig {
    #[serde(rename = "Type")]
    driver: String,
    config: Option<Labels>,
}

impl Description {
    pub(super) fn log_driver(&self) -> LogDriver {
        let LogConfig { driver, config } = &self.host_config.log_config;
        LogDriver { name: driver.clone(), options: config.clone().unwrap_or_default() }
    }

    /// Refuses a container whose processes cannot respond at the moment.
    pub(super) fn check_responsive(&self) -> Result<(), Error> {
        let problem = match &self.state {
            State { paused: true, .. } => "is paused, unpause the container first",
            State { restarting: true, .. } => "is restarting, wait until the container is running",
            _ => return Ok(()),
        };
        Err(Error::conflict(format!("Container {} {problem}", self.id)))
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        if self.state.running {
            Ok(())
        } else {
            Err(Error::conflict(format!("container {} is not running", self.id)))
        }
    }
}

impl Target {
    /// The container in the path of a request.
    pub(super) async fn of(request: &Request) -> Result<Self, Error> {
        Self::find(request, request.key().to_owned()).await
    }

    /// Finds a container by name or ID. Unlike `swarmctl`, this accepts neither the name of a
    /// service nor the ID of a task: `docker inspect` tries containers first, and would never show
    /// these objects.
    pub(super) async fn find(request: &Request, key: String) -> Result<Self, Error> {
        let Request { api, origin, .. } = request;
        // Users of the Unix socket and remote operators see all containers, readers only tasks.
        let sees_local = matches!(origin.peer.caller(), Caller::Local | Caller::Operator);
        let local = if sees_local { api.machine.containers.find_local(&key)? } else { None };
        let id = match &local {
            Some(found) => Some(found.id),
            // Docker shows the names of containers with a leading slash.
            None => find_task(api, key.trim_start_matches('/')).await?,
        };
        let id = id.ok_or_else(|| Error::not_found(format!("No such container: {key}")))?;
        Ok(Self { id, key, local, api: Arc::clone(api), origin: *origin })
    }

    /// The ID of a local container. Fails for a task, which only the managers change.
    pub(super) fn local_id(&self) -> Result<&str, Error> {
        match self.local {
            Some(_) => Ok(self.id.as_str()),
            None => Err(Error::conflict(format!(
                "container {} belongs to a service: use docker service scale, update or rm",
                self.key
            ))),
        }
    }

    pub(super) fn containers(&self) -> &Containers {
        &self.api.machine.containers
    }

    pub(super) fn client(&self) -> ContainersClient {
        ContainersClient::new(self.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// `Commit` and `Export` are in the service for local containers, but also accept tasks.
    pub(super) fn commit_export_client(&self) -> LocalContainersClient {
        LocalContainersClient::new(self.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// A channel whose requests go to this container, on behalf of the caller.
    fn channel(&self) -> rpc::Channel {
        let id = http::HeaderValue::try_from(self.id.as_str()).expect("IDs are visible ASCII");
        let origin = self.origin;
        let router = self.api.containers.router.clone();
        rpc::Channel::new(router.map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(CONTAINER_KEY, id.clone());
            request.extensions_mut().insert(origin);
            request
        }))
    }

    /// Docker's document for the container.
    pub(super) async fn document(&self, with_size: bool) -> Result<String, Error> {
        Ok(self.client().inspect(InspectRequest { with_size }).await?.json)
    }

    pub(super) async fn describe(&self) -> Result<Description, Error> {
        let with_size = false;
        serde_json::from_str(&self.document(with_size).await?).map_err(|error| {
            Error::internal(format!("invalid description of a container: {error}"))
        })
    }

    /// Records an event of the container for `docker events`, if it is on this machine.
    pub(super) async fn report_event(&self, action: &str, attributes: &[(&str, String)]) {
        self.containers().report(self.id, action, attributes).await;
    }
}

/// Finds a task by its name or full container ID, and on this machine also by an ID prefix.
async fn find_task(api: &Parts, key: &str) -> Result<Option<TaskId>, Error> {
    // Task names contain dots. `docker inspect` also tries image names, which can have `:/@`.
    if key.contains('.') && !key.contains([':', '/', '@']) {
        return find_task_by_name(api, key).await;
    }
    if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(None);
    }
    let task_here = api.machine.containers.find_task(key).await?;
    if task_here.is_some() || key.len() != ID_DIGITS {
        return Ok(task_here);
    }
    let cluster = api.daemon.cluster();
    let confirmed = confirm_state(cluster.as_ref()).await;
    // A missing quorum is only an error for an ID that the possibly stale state knows. Other IDs
    // yield "not found", so clients still learn that a container of this machine was removed.
    let found = cluster.and_then(|cluster| cluster.find_task_id(|id| container_id(id) == key));
    if found.is_some() {
        confirmed?;
    }
    Ok(found)
}

/// The managers know the replica's latest task, so they are consulted first. Without a quorum, a
/// task on this machine is still found, and other names fail with that error.
async fn find_task_by_name(api: &Parts, name: &str) -> Result<Option<TaskId>, Error> {
    let cluster = api.daemon.cluster();
    let confirmed = confirm_state(cluster.as_ref()).await;
    let current_cluster = cluster.filter(|_| confirmed.is_ok());
    match current_cluster.map(|cluster| cluster.find_container(name)) {
        Some(Ok(found)) => return Ok(found.task),
        None | Some(Err(control_api::Error::NotFound { .. })) => {}
        Some(Err(error)) => return Err(error.into()),
    }
    match api.machine.containers.find(name).await? {
        Some(found) => Ok(Some(found.id)),
        None => confirmed.and(Ok(None)),
    }
}

/// On a manager, waits until a quorum confirms that its state is current.
async fn confirm_state(cluster: Option<&ControlApi>) -> Result<(), Error> {
    if let Some(cluster) = cluster {
        cluster.catch_up().await?;
    }
    Ok(())
}
