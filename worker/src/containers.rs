//! Requests to the containers of this node.

mod attach;
mod commit;
pub(crate) mod exec;
mod exit_code;
mod files;
mod forward;
mod inspect;
mod logs;
mod lookup;
mod processes;
mod signal;
mod statistics;
mod wait;

use std::pin::Pin;
use std::sync::Arc;

use agent::Files;
use containers::ContainerExecutor;
use failure::chain;
use futures::Stream;
use local::LocalContainers;
use proto::CONTAINER_KEY;
use proto::containers as wire;
use proto::containers::containers_server::Containers;
use runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

pub use exit_code::ExitCode;
pub use lookup::FoundContainer;
use processes::ProcessReader;
use statistics::Measurements;

/// Maximum number of responses that wait for the client.
const RESPONSES_MAX: usize = 4;

/// Marks requests of clients that may not control this machine: containers without a service do not exist
/// for them.
#[derive(Clone, Copy, Debug)]
pub struct TasksOnly;

/// The responses to a request.
pub(crate) type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Serves the containers of this node.
#[derive(Clone)]
pub struct ContainersService {
    /// `None` if the engine runs no containers.
    executor: Option<ContainerExecutor>,
    /// Containers without a service; `None` as well.
    local: Option<LocalContainers>,
    /// Records of the agent's tasks.
    records: Files,
    /// Connections to containers, which end with their requests.
    connections: TaskTracker,
    measurements: Arc<Measurements>,
    process_reader: ProcessReader,
}

impl ContainersService {
    pub(crate) fn new(
        executor: Option<ContainerExecutor>,
        local: Option<LocalContainers>,
        records: Files,
    ) -> Self {
        Self {
            executor,
            local,
            records,
            connections: TaskTracker::new(),
            measurements: Arc::default(),
            process_reader: ProcessReader::default(),
        }
    }

    pub(crate) fn executor(&self) -> Result<&ContainerExecutor, Status> {
        let executor = self.executor.as_ref();
        executor.ok_or_else(|| Status::unimplemented("this node runs no containers"))
    }

    fn runtime(&self) -> Result<&Runtime, Status> {
        self.executor().map(ContainerExecutor::runtime)
    }
}

/// The container that a request selects.
fn key<T>(request: &Request<T>) -> Result<String, Status> {
    let key = request.metadata().get(CONTAINER_KEY);
    let key = key.and_then(|key| key.to_str().ok());
    let missing = || {
        Status::invalid_argument(format!(
            "the header {CONTAINER_KEY} must select a container"
        ))
    };
    key.map(str::to_owned).ok_or_else(missing)
}

/// Sends responses from a task that ends with the request. It returns the last one.
pub(crate) fn respond<T, F>(
    connections: &TaskTracker,
    send: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
) -> Responses<T>
where
    T: Send + 'static,
    F: Future<Output = Result<Option<T>, Status>> + Send + 'static,
{
    let (responses, stream) = mpsc::channel(RESPONSES_MAX);
    let sending = send(responses.clone());
    connections.spawn(async move {
        let last = tokio::select! {
            last = sending => last,
            // The client has disconnected.
            () = responses.closed() => return,
        };
        if let Some(last) = last.transpose() {
            drop(responses.send(last).await);
        }
    });
    Box::pin(ReceiverStream::new(stream))
}

#[boxed::future]
impl Containers for ContainersService {
    type ExecStream = Responses<wire::ExecResponse>;
    type AttachStream = Responses<wire::ExecResponse>;
    type ForwardStream = Responses<wire::ForwardResponse>;
    type ReadFilesStream = Responses<wire::ReadFilesResponse>;
    type ListChangesStream = Responses<wire::ListChangesResponse>;
    type WatchStatisticsStream = Responses<wire::WatchStatisticsResponse>;
    type ReadLogsStream = Responses<wire::ReadLogsResponse>;

    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let (key, exit_code) = (key(&request)?, ExitCode::of(&request));
        let responses = self.execute(&key, request.into_inner(), exit_code).await;
        responses.map(Response::new)
    }

    async fn attach(
        &self,
        request: Request<Streaming<wire::ExecRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (key, exit_code) = (key(&request)?, ExitCode::of(&request));
        let responses = self
            .attach_client(&key, request.into_inner(), exit_code)
            .await;
        responses.map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let key = key(&request)?;
        let responses = self.connect_to_port(&key, request.into_inner()).await;
        responses.map(Response::new)
    }

    async fn get_file(
        &self,
        request: Request<wire::GetFileRequest>,
    ) -> Result<Response<wire::GetFileResponse>, Status> {
        let key = key(&request)?;
        let file = self.describe_file(&key, request.into_inner().path).await;
        file.map(Response::new)
    }

    async fn read_files(
        &self,
        request: Request<wire::ReadFilesRequest>,
    ) -> Result<Response<Self::ReadFilesStream>, Status> {
        let key = key(&request)?;
        let responses = self.send_files(key, request.into_inner()).await;
        responses.map(Response::new)
    }

    async fn write_files(
        &self,
        request: Request<Streaming<wire::WriteFilesRequest>>,
    ) -> Result<Response<wire::WriteFilesResponse>, Status> {
        let key = key(&request)?;
        let written = self.receive_files(&key, request.into_inner()).await;
        written.map(Response::new)
    }

    async fn list_changes(
        &self,
        request: Request<wire::ListChangesRequest>,
    ) -> Result<Response<Self::ListChangesStream>, Status> {
        let responses = self.send_changes(&key(&request)?).await;
        responses.map(Response::new)
    }

    async fn watch_statistics(
        &self,
        request: Request<wire::WatchStatisticsRequest>,
    ) -> Result<Response<Self::WatchStatisticsStream>, Status> {
        let selected = key(&request).ok();
        let tasks_only = request.extensions().get::<TasksOnly>().is_some();
        let mut request = request.into_inner();
        request.containers.extend(selected);
        let responses = self.measure(request, tasks_only).await;
        responses.map(Response::new)
    }

    async fn list_processes(
        &self,
        request: Request<wire::ListProcessesRequest>,
    ) -> Result<Response<wire::ListProcessesResponse>, Status> {
        let key = key(&request)?;
        let processes = self.processes(&key, &request.get_ref().ps_args).await;
        processes.map(Response::new)
    }

    async fn inspect(
        &self,
        request: Request<wire::InspectRequest>,
    ) -> Result<Response<wire::InspectResponse>, Status> {
        let with_size = request.get_ref().with_size;
        let document = self.describe(&key(&request)?, with_size).await?;
        let json = serde_json::to_string(&document);
        let json = json.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::InspectResponse { json }))
    }

    async fn read_logs(
        &self,
        request: Request<wire::ReadLogsRequest>,
    ) -> Result<Response<Self::ReadLogsStream>, Status> {
        let key = key(&request)?;
        let options = request.into_inner().options.unwrap_or_default();
        let lines = self.logs(&key, options.into()).await;
        lines.map(Response::new)
    }

    async fn wait(
        &self,
        request: Request<wire::WaitRequest>,
    ) -> Result<Response<wire::WaitResponse>, Status> {
        let key = key(&request)?;
        let exit = self.wait_for(&key, request.get_ref().condition()).await;
        exit.map(Response::new)
    }
}

/// Maps an error to a gRPC code.
fn status(error: &runtime::Error) -> Status {
    let text = chain(error);
    match error {
        runtime::Error::Ended(_) | runtime::Error::EarlierVersion(_) => {
            Status::failed_precondition(text)
        }
        _ => Status::internal(text),
    }
}
