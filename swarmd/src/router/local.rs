//! Serves requests for this node's containers and other objects, once they are permitted: by the
//! router of this node, or by the leader if they come from another node.

use api_grpc_machine::{
    BuildingDeployers, BuildsService, ContainersService, ExitCode, ImagesService,
    LocalContainersService, NetworksService, PluginsService, VolumesService, status,
};
use http::HeaderValue;
use http_body_util::BodyExt as _;
use proto::builds::builds_server::BuildsServer;
use proto::containers::containers_server::ContainersServer;
use proto::daemon::images_server::ImagesServer;
use proto::daemon::plugins_server::PluginsServer;
use proto::daemon::volumes_server::VolumesServer;
use proto::local::local_containers_server::LocalContainersServer;
use proto::local::local_networks_server::LocalNetworksServer;
use proto::maintenance::maintenance_server::MaintenanceServer;
use proto::{CONTAINER_KEY, EXEC_KEY, NODE_KEY};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::Service as _;
use types::ContainerRequest;
use types::container_request::shortened;
use worker::events::Journal;
use worker_api::MachineApi;
use worker_api::containers::{Containers, FoundContainer};
use worker_api::images::Images;

use super::first_message::{arguments, peek};
use super::response::ResponseBody;
use super::session::{DockerExec, Session};
use crate::access::audit::hostname;
use crate::maintenance::{LatestUpload, MaintenanceService};

/// Maximum size of a message of a build. The first one has the Dockerfile.
const BUILD_MESSAGE_BYTES_MAX: usize = 9 << 20;

/// Serves all containers of this node, with or without a service, and its other objects.
#[derive(Clone)]
pub(crate) struct NodeServices {
    containers: Containers,
    pub(super) images: Images,
    services: Routes,
    journal: Journal,
    pub(super) latest_upload: LatestUpload,
}

impl NodeServices {
    pub(crate) fn new(
        machine: &MachineApi,
        maintenance: MaintenanceService,
        journal: &Journal,
    ) -> Self {
        let deployers = BuildingDeployers::default();
        let images = machine.images.clone();
        let builds = BuildsServer::new(BuildsService::new(machine.clone(), deployers.clone()));
        let containers = machine.containers.clone();
        let latest_upload = maintenance.latest_upload.clone();
        let services =
            Routes::new(ContainersServer::new(ContainersService::new(containers.clone())))
                .add_service(builds.max_decoding_message_size(BUILD_MESSAGE_BYTES_MAX))
                .add_service(ImagesServer::new(ImagesService::new(images.clone(), deployers)))
                .add_service(VolumesServer::new(VolumesService(machine.volumes.clone())))
                .add_service(MaintenanceServer::new(maintenance))
                .add_service(PluginsServer::new(PluginsService(machine.plugins.clone())))
                .add_service(LocalContainersServer::new(LocalContainersService(containers.clone())))
                .add_service(LocalNetworksServer::new(NetworksService(machine.networks.clone())));
        Self {
            containers,
            images,
            services: services.prepare(),
            journal: journal.clone(),
            latest_upload,
        }
    }

    /// Finds a container of this node by name, ID or ID prefix.
    pub(super) async fn find(&self, key: &str) -> Result<Option<FoundContainer>, Status> {
        self.containers.find(key).await.map_err(status::of)
    }

    /// Responds to a request, and records its start and end as events unless it only inspects.
    /// `permitted` describes the user and the container, and `stop` ends the response.
    pub(super) async fn respond(
        &self,
        mut request: http::Request<Body>,
        permitted: &ContainerRequest,
        stop: CancellationToken,
    ) -> http::Response<Body> {
        let headers = request.headers_mut();
        // Only the permission selects the container, never the headers of the caller.
        headers.remove(CONTAINER_KEY);
        headers.remove(NODE_KEY);
        if let Some(id) = permitted.task {
            let id = HeaderValue::from_str(id.as_str()).expect("IDs are visible ASCII");
            headers.insert(CONTAINER_KEY, id);
        }
        // Docker's API passes the ID of its exec in a header, so that the events can contain it.
        let exec_id = headers.remove(EXEC_KEY);
        let mut exec = None;
        if let Some(id) = exec_id.as_ref().and_then(|id| id.to_str().ok()) {
            let (parts, body) = request.into_parts();
            let (message, body) = match peek(body).await {
                Ok(peeked) => peeked,
                Err(status) => return status.into_http(),
            };
            request = http::Request::from_parts(parts, body);
            // An invalid message has no command here. The service rejects it later.
            let command = shortened(arguments(&message).unwrap_or_default().join(" "));
            exec = Some(DockerExec { id, command });
        }
        if let Some(confinement) = &permitted.confinement {
            request.extensions_mut().insert(confinement.clone());
        }
        // The service stores the exit code of the program here, for the events at the end.
        let exit_code = ExitCode::default();
        request.extensions_mut().insert(exit_code.clone());
        let request = request.map(|body| Body::new(body.map_err(cancellation_as_error)));
        // An event without an action, from which the session derives its events.
        let template = match permitted.task {
            Some(id) => self.containers.event(id, "").await,
            None => None,
        };
        let session = Session::start(&self.journal, permitted, template, exec, exit_code);
        let mut services = self.services.clone();
        let Ok(response) = services.call(request).await;
        ResponseBody::wrap(response, hostname(), stop, session)
    }
}

/// Turns the cancellation of a request into an error. Otherwise, a service would see a normal end
/// of the stream, and a program would mistake a part of its input for all of it.
fn cancellation_as_error(status: Status) -> Status {
    match status.code() {
        Code::Cancelled => Status::aborted("the client has disconnected"),
        _ => status,
    }
}
