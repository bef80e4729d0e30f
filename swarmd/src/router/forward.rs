//! Finds the node of a container, and sends requests of users there.

use std::sync::Arc;

use api_grpc::status;
use api_grpc_machine::TasksOnly;
use failure::chain;
use http::{HeaderMap, HeaderValue};
use manager::TaskGroup;
use manager::control_api::{ContainerNode, ContainerTarget, ControlApi, Error};
use prost::Message as _;
use proto::daemon::{LoadAsResponse, SaveRequest};
use proto::{CONTAINER_KEY, NODE_KEY, PERMISSION_KEY};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;
use transport::authorize::{Caller, CallerIdentity, Origin};
use types::image::Reference;
use types::{ContainerRequest, NodeId, TaskId};

use super::first_message::{confine_exec, peek, subject};
use super::response::ResponseBody;
use super::{NodeServices, Respond, is_for_machine, may_select_by_container, method};
use crate::access::audit::Audit;
use crate::events::EventSource;
use crate::local_socket::control_proxy::ControlProxy;
use crate::peers::{CONTAINER_REQUESTS_MAX, Peers};

const LOAD_AS: &str = "Images/LoadAs";
const SAVE: &str = "Images/Save";
const ADVANCE_SAVE: &str = "Volumes/AdvanceSave";
const COMPARE_FILES: &str = "Volumes/CompareFiles";
const LIST_TRASH: &str = "Volumes/ListTrash";
const RESTORE_FROM_TRASH: &str = "Volumes/RestoreFromTrash";
const REMOVE_OF_STACK: &str = "Volumes/RemoveOfStack";
const SAVE_VOLUMES: &str = "Volumes/Save";
const STAGE_FILES: &str = "Volumes/StageFiles";
const WATCH_REQUESTS: &str = "WatchRequests";

/// Serves a request of a user on this node, or forwards it to another. Clones share all state.
#[derive(Clone)]
pub(crate) struct ContainerRouter {
    own_node: NodeServices,
    audit: Audit,
    control: ControlProxy,
    peers: Peers,
    /// Limits the concurrent requests to other nodes.
    forward_permits: Arc<Semaphore>,
    stop: CancellationToken,
    /// Whether remote operators also reach this node's local containers: those without a service.
    is_open_to_operators: bool,
}

/// The destination of a request. A request for a whole machine, such as its images, has no task.
struct Target {
    task: Option<TaskId>,
    /// The node with the container, and the API that permits requests to it. `None` for this node.
    remote: Option<(ControlApi, ContainerNode)>,
}

impl Target {
    fn on_this_node(task: Option<TaskId>) -> Self {
        Self { task, remote: None }
    }

    /// `container_node` returns `None` if the node is this one.
    fn new(api: ControlApi, found: &ContainerTarget) -> Result<Self, Error> {
        let node = api.container_node(found.node)?;
        Ok(Self { task: found.task, remote: node.map(|node| (api, node)) })
    }
}

impl ContainerRouter {
    /// Creates a router. It only reaches other nodes while this node is a manager. Open responses
    /// end when `tasks` stops.
    pub(crate) fn new(
        own_node: NodeServices,
        control: &ControlProxy,
        peers: &Peers,
        events: &EventSource,
        tasks: &TaskGroup,
    ) -> Self {
        Self {
            own_node,
            audit: events.audit.clone(),
            control: control.clone(),
            peers: peers.clone(),
            forward_permits: Arc::new(Semaphore::new(CONTAINER_REQUESTS_MAX)),
            stop: tasks.stopping(),
            is_open_to_operators: false,
        }
    }

    pub(crate) fn own_node(&self) -> &NodeServices {
        &self.own_node
    }

    /// The router for Docker's API. Operators can create local containers through that API, so they
    /// also reach them.
    pub(crate) fn for_docker(&self) -> api_docker::Containers {
        let router = Self { is_open_to_operators: true, ..self.clone() };
        // `Server` makes it a tower service. Its index is arbitrary, because only tonic reads that.
        let service = api_docker::Router::new(super::Server::<_, 0>(router));
        api_docker::Containers::new(service, self.stop.clone())
    }

    async fn find_target(
        &self,
        headers: &HeaderMap,
        may_reach_local: bool,
    ) -> Result<Target, Status> {
        match (header_text(headers, CONTAINER_KEY)?, header_text(headers, NODE_KEY)?) {
            (None, None) => Ok(Target::on_this_node(None)),
            (Some(key), None) => self.find_container(key, may_reach_local).await,
            (None, Some(key)) => {
                let api = self.control.caught_up_api().await?;
                api.find_node(key).and_then(|found| Target::new(api, &found)).map_err(status::of)
            }
            (Some(_), Some(_)) => Err(Status::invalid_argument(format!(
                "the request has both headers {CONTAINER_KEY} and {NODE_KEY}: use one of them"
            ))),
        }
    }

    /// Finds a container of a deployer's stacks, or the node for its images or files. Adds its
    /// confinement to `description`, with which that node checks the request.
    async fn find_confined_target(
        &self,
        origin: &Origin,
        description: &mut ContainerRequest,
        headers: &HeaderMap,
    ) -> Result<Target, Status> {
        let api = self.control.caught_up_api().await?;
        let confined = api.on_behalf_of(origin, &description.method);
        description.confinement = match description.method.as_str() {
            SAVE_VOLUMES => confined.confinement_for_saving(),
            _ => confined.confinement().cloned(),
        };
        let found = match (description.method.as_str(), header_text(headers, CONTAINER_KEY)?) {
            (WATCH_REQUESTS, None) => {
                confined.find_node(header_text(headers, NODE_KEY)?.unwrap_or("self"))
            }
            _ if confined.confinement().is_none_or(|key| key.stacks.is_empty()) => {
                let problem = "this key only reads: use one with --role deployer and --stack";
                return Err(Status::failed_precondition(problem));
            }
            // `port-forward` lists the processes to see that the container runs, and awaits its end.
            ("Exec" | "Attach" | "Forward" | "ListProcesses" | "Wait", Some(key)) => {
                confined.find_own_container(key).map_err(|error| confined.explain(error))
            }
            ("Build" | LOAD_AS, None) => confined.find_build_node(header_text(headers, NODE_KEY)?),
            (
                REMOVE_OF_STACK | LIST_TRASH | RESTORE_FROM_TRASH | SAVE_VOLUMES | ADVANCE_SAVE,
                None,
            ) => confined.find_node(header_text(headers, NODE_KEY)?.unwrap_or("self")),
            (COMPARE_FILES | STAGE_FILES, None) => {
                confined.find_files_node(header_text(headers, NODE_KEY)?.unwrap_or("self"))
            }
            _ => {
                let problem = "a deployer selects a container for Exec, and none for Build";
                return Err(Status::invalid_argument(problem));
            }
        };
        found.and_then(|found| Target::new(api, &found)).map_err(status::of)
    }

    /// Finds a container on this node or, through the manager, on any node. Without
    /// `may_reach_local`, only the containers of tasks are found.
    async fn find_container(&self, key: &str, may_reach_local: bool) -> Result<Target, Status> {
        let here = if may_reach_local { self.own_node.find(key).await } else { Ok(None) };
        let is_in_trial =
            || self.control.current_api().is_some_and(|api| api.names_task_in_trial(key));
        let api = match &here {
            Ok(Some(found)) if found.is_exact && !is_in_trial() => {
                self.check_not_ambiguous(key)?;
                return Ok(Target::on_this_node(Some(found.id)));
            }
            // After an inexact match or a failed lookup, the key can still match a task on another
            // node. Only a key without any match here waits for the manager, and fails on a worker.
            Ok(Some(_)) | Err(_) => self.control.current_api(),
            Ok(None) => Some(self.control.api_for_container(key).await?),
        };
        let in_swarm =
            api.map(|api| api.find_container(key).and_then(|task| Target::new(api, &task)));
        match in_swarm {
            Some(Ok(target)) => Ok(target),
            Some(Err(error)) if !matches!(error, Error::NotFound { .. }) => Err(status::of(error)),
            // Managers only know the containers of tasks, so the result of this node counts.
            Some(Err(_)) | None => {
                let missing = || api_grpc_machine::status::of(worker_api::Error::no_container(key));
                let found = here?.ok_or_else(missing)?;
                Ok(Target::on_this_node(Some(found.id)))
            }
        }
    }

    /// Finds the node for the `message` of a save that names none. That is this node, unless it is
    /// a manager that lacks an image, and all names have digests: a tag could be outdated elsewhere.
    async fn find_saved_images(&self, message: &[u8]) -> Result<Target, Status> {
        // An invalid message has no keys here. The service rejects it later.
        let keys = SaveRequest::decode(message).unwrap_or_default().keys;
        let are_here = keys.iter().all(|key| self.own_node.images.resolve(key).is_ok());
        let parse =
            |key: &String| key.parse().ok().filter(|name: &Reference| name.digest().is_some());
        match keys.iter().map(parse).collect::<Option<Vec<_>>>() {
            Some(names) if !are_here && self.control.is_manager() => {
                let api = self.control.caught_up_api().await?;
                let found = api.find_node_with_images(&names).map_err(status::of)?;
                Target::new(api, &found).map_err(status::of)
            }
            Some(_) | None => Ok(Target::on_this_node(None)),
        }
    }

    /// Holds back the response of a load until the managers know the image, so that the next
    /// command finds it. `node` is `None` for this node.
    async fn await_loaded(
        &self,
        node: Option<NodeId>,
        response: http::Response<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let has_failed = response.headers().contains_key(Status::GRPC_STATUS);
        let Some(api) = self.control.current_api().filter(|_| !has_failed) else {
            return Ok(response);
        };
        let (parts, body) = response.into_parts();
        let (message, body) = peek(body).await?;
        let loaded = LoadAsResponse::decode(&*message).ok();
        let name = loaded.and_then(|loaded| loaded.name.parse().ok()).ok_or_else(|| {
            Status::unavailable("the node has not confirmed the image: load it again")
        })?;
        api.await_loaded(node, &name).await.map_err(status::of)?;
        Ok(http::Response::from_parts(parts, body))
    }

    /// Fails if `key`, which names a container of this node, is also the name of a service.
    fn check_not_ambiguous(&self, key: &str) -> Result<(), Status> {
        match self.control.current_api().map(|api| api.get_service(key)) {
            Some(Ok(view)) if view.service.spec.name == key => {
                Err(Status::failed_precondition(format!(
                    "{key} is ambiguous: use /{key} for the container, or a task of `swarmctl \
                     service ps {key}` for the service"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Obtains the leader's permission for a request, and sends the request to another node.
    async fn forward(
        &self,
        api: ControlApi,
        node: ContainerNode,
        description: ContainerRequest,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let is_machine_request = is_for_machine(&request);
        let connection_permit = self.forward_permits.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "this manager already has {CONTAINER_REQUESTS_MAX} connections to containers: use \
                 another one"
            ))
        })?;
        // The permission arrives at the node while this manager connects.
        let (permitted, dialed) = tokio::join!(
            api.permit_container(node.id, description),
            self.peers.dial_containers(node.id, node.addr, is_machine_request),
        );
        let permission_id = permitted.map_err(status::of)?;
        let not_reached = |error: String| {
            let hostname = &node.hostname;
            Status::unavailable(format!("failed to connect to node {hostname}: {error}"))
        };
        let connection = dialed.map_err(|error| not_reached(chain(&*error)))?;
        let headers = request.headers_mut();
        headers.remove(CONTAINER_KEY);
        headers.remove(NODE_KEY);
        let permission = HeaderValue::try_from(permission_id)
            .map_err(|error| Status::internal(error.to_string()))?;
        headers.insert(PERMISSION_KEY, permission);
        // The extensions describe the connection of the user, not the one to the node.
        *request.extensions_mut() = http::Extensions::new();
        let response =
            connection.oneshot(request).await.map_err(|error| not_reached(chain(&error)))?;
        Ok(ResponseBody::wrap(response, node.hostname, self.stop.clone(), connection_permit))
    }

    /// Sends a request to the node of its container. It adds the task to `description`, and the
    /// subject for the audit log, such as the command of an exec.
    async fn route(
        &self,
        origin: &Origin,
        mut description: ContainerRequest,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let may_reach_local = match origin.peer.caller() {
            Caller::Operator => self.is_open_to_operators,
            caller => caller == Caller::Local,
        };
        if request.headers().contains_key(CONTAINER_KEY) && !may_select_by_container(&request) {
            return Err(Status::invalid_argument(format!(
                "the header {CONTAINER_KEY} is not valid for {}: select a node with {NODE_KEY}",
                description.method
            )));
        }
        let mut target = if origin.peer.caller() == Caller::Deployer {
            self.find_confined_target(origin, &mut description, request.headers()).await?
        } else {
            self.find_target(request.headers(), may_reach_local).await?
        };
        let (parts, mut body) = request.into_parts();
        if parts.uri.path() == proto::rpcs::maintenance::INSTALL.path {
            body = self.own_node.latest_upload.complete(body).await?;
        }
        if description.method == SAVE && !parts.headers.contains_key(NODE_KEY) {
            let (message, whole_body) = peek(body).await?;
            body = whole_body;
            target = self.find_saved_images(&message).await?;
        }
        if description.confinement.is_some() && description.method == "Exec" {
            body = confine_exec(body).await?;
        }
        let (text, body) = subject(&description.method, body).await?;
        description.subject = text;
        description.task = target.task;
        let mut request = http::Request::from_parts(parts, body);
        if !may_reach_local {
            request.extensions_mut().insert(TasksOnly);
        }
        let is_load = description.method == LOAD_AS;
        let remote_id = target.remote.as_ref().map(|(_, node)| node.id);
        let response = match target.remote {
            Some((api, node)) => self.forward(api, node, description, request).await?,
            None => self.own_node.respond(request, &description, self.stop.clone()).await,
        };
        if is_load { self.await_loaded(remote_id, response).await } else { Ok(response) }
    }
}

impl Respond for ContainerRouter {
    async fn respond(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let origin = request
            .extensions()
            .get::<Origin>()
            .copied()
            .ok_or_else(|| Status::internal("the caller is unknown"))?;
        // The RPCs also admit managers, but those must call the listener for nodes.
        if !matches!(origin.peer, CallerIdentity::Local(_) | CallerIdentity::Client(_)) {
            let problem = "managers send requests to the node of the container";
            return Err(Status::failed_precondition(problem));
        }
        let author = self.audit.author(&origin, &method(&request));
        let container_header = request.headers().get(CONTAINER_KEY).cloned();
        let description = ContainerRequest {
            method: author.request.clone(),
            user: author.user.clone(),
            origin: author.origin.clone(),
            certificate: author.certificate.clone(),
            ..ContainerRequest::default()
        };
        // Requests that enter a container have events. Those that only inspect it are not audited.
        let is_audited = description.events().is_some();
        let uri = request.uri().clone();
        let response = self.route(&origin, description, request).await;
        if let Err(refused) = &response
            && is_audited
        {
            let key = container_header.as_ref().and_then(|value| value.to_str().ok());
            self.audit.record_refusal(&author, key, refused.message());
        }
        match origin.peer.caller() {
            Caller::Reader | Caller::Deployer if author.request == WATCH_REQUESTS => {
                let api = self.control.caught_up_api().await?.on_behalf_of(&origin, WATCH_REQUESTS);
                Ok(super::reader::visible_requests(api, response?))
            }
            Caller::Reader => Ok(super::reader::without_values(uri.path(), response?)),
            _ => response,
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Status> {
    let text = headers.get(name).map(HeaderValue::to_str).transpose();
    text.map_err(|_| Status::invalid_argument(format!("the header {name} is invalid")))
}
