//! The fake gRPC server for local containers. It records requests, and lists the containers `web`
//! and `old`. The container `nope` and the image `missing` do not exist.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};

use proto::local as wire;
use proto::rpc::Responses;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use types::Timestamp;

use super::{GrpcResult, Recorder};

const ID_LENGTH: usize = 64;

/// The service for the containers of all nodes, in which no key selects a task.
#[derive(Clone)]
pub(super) struct NoTasks;

impl NamedService for NoTasks {
    const NAME: &'static str = "swarm.containers.v1.Containers";
}

impl Service<http::Request<Body>> for NoTasks {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        ready(Ok(Status::not_found("no such task").into_http()))
    }
}

impl Recorder {
    /// Records a request for a container and returns `response`. Fails for the container `nope`.
    fn record_and_respond<T>(&self, operation: &str, key: &str, response: T) -> GrpcResult<T> {
        if key == "nope" {
            return Err(Status::not_found("No such container: nope"));
        }
        self.record(format!("{operation} {key}"));
        Ok(Response::new(response))
    }
}

fn container(name: &str, state: wire::State) -> wire::Container {
    let now = Timestamp::now().0;
    wire::Container {
        id: name.chars().cycle().take(ID_LENGTH).collect(),
        name: name.to_owned(),
        image: "busybox:1".to_owned(),
        created: now,
        started: now,
        finished: now,
        state: state.into(),
        ..wire::Container::default()
    }
}

#[boxed::future]
impl wire::local_containers_server::LocalContainers for Recorder {
    async fn create(
        &self,
        request: Request<wire::CreateRequest>,
    ) -> GrpcResult<wire::CreateResponse> {
        let request = request.into_inner();
        let container = request.spec.and_then(|spec| spec.task?.container).unwrap_or_default();
        if container.image == "missing" {
            return Err(Status::not_found("No such image: missing"));
        }
        self.record(format!("create {} {:?}", request.name, container.args));
        Ok(Response::new(wire::CreateResponse {
            id: request.name.clone(),
            name: request.name,
            warnings: vec!["no swap".to_owned()],
        }))
    }

    async fn start(&self, request: Request<wire::StartRequest>) -> GrpcResult<wire::StartResponse> {
        let key = request.into_inner().key;
        // A container with a number as its name fails to start with that exit code, such as 127.
        if let Ok(exit_code) = key.parse::<i32>() {
            let mut status = Status::aborted("exec x: it cannot be executed");
            status.metadata_mut().insert(proto::EXIT_CODE_KEY, exit_code.into());
            return Err(status);
        }
        self.record_and_respond("start", &key, wire::StartResponse {})
    }

    async fn stop(&self, request: Request<wire::StopRequest>) -> GrpcResult<wire::StopResponse> {
        let request = request.into_inner();
        let operation = format!("stop {:?} {:?}", request.signal, request.grace_period);
        self.record_and_respond(&operation, &request.key, wire::StopResponse {})
    }

    async fn restart(
        &self,
        request: Request<wire::RestartRequest>,
    ) -> GrpcResult<wire::RestartResponse> {
        self.record_and_respond("restart", &request.into_inner().key, wire::RestartResponse {})
    }

    async fn kill(&self, request: Request<wire::KillRequest>) -> GrpcResult<wire::KillResponse> {
        let request = request.into_inner();
        let operation = format!("kill {}", request.signal);
        self.record_and_respond(&operation, &request.key, wire::KillResponse {})
    }

    async fn pause(&self, request: Request<wire::PauseRequest>) -> GrpcResult<wire::PauseResponse> {
        let request = request.into_inner();
        let operation = format!("pause {}", request.is_paused);
        self.record_and_respond(&operation, &request.key, wire::PauseResponse {})
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveRequest>,
    ) -> GrpcResult<wire::RemoveResponse> {
        let request = request.into_inner();
        let operation = format!("remove {} {}", request.force, request.with_volumes);
        self.record_and_respond(&operation, &request.key, wire::RemoveResponse {})
    }

    async fn rename(
        &self,
        request: Request<wire::RenameRequest>,
    ) -> GrpcResult<wire::RenameResponse> {
        let request = request.into_inner();
        let operation = format!("rename {}", request.name);
        self.record_and_respond(&operation, &request.key, wire::RenameResponse {})
    }

    async fn update(
        &self,
        request: Request<wire::UpdateRequest>,
    ) -> GrpcResult<wire::UpdateResponse> {
        let request = request.into_inner();
        let operation = format!("update {:?}", request.memory_bytes);
        self.record_and_respond(&operation, &request.key, wire::UpdateResponse {})
    }

    async fn list(&self, request: Request<wire::ListRequest>) -> GrpcResult<wire::ListResponse> {
        let mut containers = vec![container("web", wire::State::Running)];
        if request.into_inner().all {
            containers.push(container("old", wire::State::Exited));
        }
        Ok(Response::new(wire::ListResponse { containers }))
    }

    async fn prune(&self, request: Request<wire::PruneRequest>) -> GrpcResult<wire::PruneResponse> {
        self.record(format!("prune {:?}", request.into_inner().filters));
        Ok(Response::new(wire::PruneResponse {
            ids: vec!["old".to_owned()],
            reclaimed_bytes: 1000,
        }))
    }

    async fn commit(&self, _: Request<wire::CommitRequest>) -> GrpcResult<wire::CommitResponse> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn export(
        &self,
        _: Request<wire::ExportRequest>,
    ) -> GrpcResult<Responses<wire::ExportResponse>> {
        Err(Status::unimplemented("no test needs it"))
    }
}
