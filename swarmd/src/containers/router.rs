//! Finds the node of a container, and sends requests of users there.

use std::sync::Arc;

use api_grpc::status;
use api_grpc_machine::TasksOnly;
use failure::chain;
use http::{HeaderMap, HeaderValue};
use manager::TaskGroup;
use manager::control_api::{ContainerNode, ContainerTarget, ControlApi, Error};
use proto::{CONTAINER_KEY, NODE_KEY, PERMISSION_KEY};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;
use transport::authorize::{Caller, CallerIdentity, Origin};
use types::{ContainerRequest, TaskId};
use worker_api::MachineApi;

use super::first_message::subject;
use super::response::ResponseBody;
use super::{LocalContainers, Respond, is_for_machine, may_select_by_container, method};
use crate::audit::Audit;
use crate::control_proxy::ControlProxy;
use crate::events::EventSource;
use crate::peers::{CONTAINER_REQUESTS_MAX, Peers};

/// Responds to users. Clones share all state.
#[derive(Clone)]
pub(crate) struct ContainerRouter {
    containers: LocalContainers,
    audit: Audit,
    control: ControlProxy,
    nodes: Peers,
    /// Limits the concurrent requests to other nodes.
    forward_permits: Arc<Semaphore>,
    stop: CancellationToken,
    /// Whether remote operators also reach this node's local containers: those without a service.
    is_open_to_operators: bool,
}

/// The container of a request; without a task, all containers of the node.
struct Target {
    task: Option<TaskId>,
    /// The node with the container, and the API that permits requests to it. `None` for this node.
    remote: Option<(ControlApi, ContainerNode)>,
}

impl Target {
    fn on_this_node(task: Option<TaskId>) -> Self {
        Self { task, remote: None }
    }

    fn new(api: ControlApi, found: &ContainerTarget) -> Result<Self, Error> {
        let node = api.container_node(found.node)?;
        Ok(Self { task: found.task, remote: node.map(|node| (api, node)) })
    }
}

impl ContainerRouter {
    /// Creates a router for the containers of this node, and those of others while `control` has a
    /// manager. All responses end with `tasks`.
    pub(crate) fn new(
        machine: &MachineApi,
        control: &ControlProxy,
        nodes: &Peers,
        events: &EventSource,
        tasks: &TaskGroup,
    ) -> Self {
        Self {
            containers: LocalContainers::new(machine, &events.journal),
            audit: events.audit.clone(),
            control: control.clone(),
            nodes: nodes.clone(),
            forward_permits: Arc::new(Semaphore::new(CONTAINER_REQUESTS_MAX)),
            stop: tasks.stopping(),
            is_open_to_operators: false,
        }
    }

    /// The containers of this node.
    pub(crate) fn local(&self) -> &LocalContainers {
        &self.containers
    }

    /// The router for Docker's API. Operators can create local containers through that API, so they
    /// also reach them.
    pub(crate) fn for_docker(&self) -> api_docker::Containers {
        let router = Self { is_open_to_operators: true, ..self.clone() };
        // The index only selects the name under which tonic routes, which is not used here.
        let router = api_docker::Router::new(super::Server::<_, 0>(router));
        api_docker::Containers::new(router, self.stop.clone())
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
                let api = self.control.caught_up().await?;
                let found = api.find_node(key);
                let target = found.and_then(|found| Target::new(api, &found));
                target.map_err(status::of)
            }
            (Some(_), Some(_)) => Err(Status::invalid_argument(format!(
                "the request has both headers {CONTAINER_KEY} and {NODE_KEY}: use one of them"
            ))),
        }
    }

    /// Finds a container on this node or, through the manager, on any node. Without
    /// `may_reach_local`, only the containers of tasks are found.
    async fn find_container(&self, key: &str, may_reach_local: bool) -> Result<Target, Status> {
        let here = if may_reach_local { self.containers.find(key).await } else { Ok(None) };
        let api = match &here {
            Ok(Some(found)) if found.is_exact => {
                self.check_not_ambiguous(key)?;
                return Ok(Target::on_this_node(Some(found.id)));
            }
            // After an inexact match or a failed lookup, the key can still match a task on another
            // node.
            Ok(Some(_)) | Err(_) => self.control.current(),
            Ok(None) => Some(self.control.api_for_container(key).await?),
        };
        let found = api.map(|api| {
            let found = api.find_container(key)?;
            Target::new(api, &found)
        });
        match found {
            Some(Ok(target)) => Ok(target),
            Some(Err(error)) if !matches!(error, Error::NotFound { .. }) => Err(status::of(error)),
            // Managers only know the containers of tasks, so the result of this node counts.
            Some(Err(_)) | None => {
                let missing = || Status::not_found(format!("No such container: {key}"));
                let found = here?.ok_or_else(missing)?;
                Ok(Target::on_this_node(Some(found.id)))
            }
        }
    }

    /// Fails if `key`, which names a container of this node, is also the name of a service.
    fn check_not_ambiguous(&self, key: &str) -> Result<(), Status> {
        let service = self.control.current().map(|api| api.get_service(key));
        match service {
            Some(Ok(found)) if found.service.spec.name == key => {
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
        let is_machine = is_for_machine(&request);
        if is_machine {
            api.check_machine_requests(node.id).map_err(status::of)?;
        }
        let guard = self.forward_permits.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "this manager already has {CONTAINER_REQUESTS_MAX} connections to containers: use \
                 another one"
            ))
        })?;
        // The permission arrives at the node while this manager connects.
        let (permission, connection) = tokio::join!(
            api.permit_container(node.id, description),
            self.nodes.dial_containers(node.id, node.addr, is_machine),
        );
        let permission = permission.map_err(status::of)?;
        let unreachable = |error: String| {
            let hostname = &node.hostname;
            Status::unavailable(format!("failed to connect to node {hostname}: {error}"))
        };
        let connection = connection.map_err(|error| unreachable(chain(&*error)))?;
        let headers = request.headers_mut();
        headers.remove(CONTAINER_KEY);
        headers.remove(NODE_KEY);
        let permission = HeaderValue::try_from(permission)
            .map_err(|error| Status::internal(error.to_string()))?;
        headers.insert(PERMISSION_KEY, permission);
        // The extensions describe the connection of the user, not the one to the node.
        *request.extensions_mut() = http::Extensions::new();
        let response =
            connection.oneshot(request).await.map_err(|error| unreachable(chain(&error)))?;
        Ok(ResponseBody::wrap(response, node.hostname, self.stop.clone(), guard))
    }
}

impl Respond for ContainerRouter {
    async fn respond(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let origin = request
            .extensions()
            .get::<Origin>()
            .copied()
            .ok_or_else(|| Status::internal("the caller is unknown"))?;
        if !matches!(origin.peer, CallerIdentity::Local(_) | CallerIdentity::Client(_)) {
            let problem = "managers send requests to the node of the container";
            return Err(Status::failed_precondition(problem));
        }
        let author = self.audit.author(&origin, &method(&request));
        let object = request.headers().get(CONTAINER_KEY).cloned();
        let description = ContainerRequest {
            method: author.request.clone(),
            user: author.user.clone(),
            origin: author.origin.clone(),
            certificate: author.certificate.clone(),
            ..ContainerRequest::default()
        };
        // Requests that only inspect a container have no events, and are not audited.
        let is_session = description.events().is_some();
        let response = self.route(&origin, description, request).await;
        if let Err(refused) = &response
            && is_session
        {
            let object = object.as_ref().and_then(|object| object.to_str().ok());
            self.audit.refuse(&author, object.unwrap_or_default(), refused.message());
        }
        response
    }
}

impl ContainerRouter {
    /// Sends a request to the node of its container, after adding its task and subject to
    /// `description`.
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
        let target = self.find_target(request.headers(), may_reach_local).await?;
        let (parts, body) = request.into_parts();
        let (subject, body) = subject(&description.method, body).await?;
        description.subject = subject;
        description.task = target.task;
        let mut request = http::Request::from_parts(parts, body);
        if !may_reach_local {
            request.extensions_mut().insert(TasksOnly);
        }
        match target.remote {
            Some((api, node)) => self.forward(api, node, description, request).await,
            None => Ok(self.containers.respond(request, &description, self.stop.clone()).await),
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Status> {
    let text = headers.get(name).map(HeaderValue::to_str).transpose();
    text.map_err(|_| Status::invalid_argument(format!("the header {name} is invalid")))
}
