//! Requests to the containers of this node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use proto::CONTAINER_KEY;
use proto::containers as wire;
use proto::containers::containers_server::Containers as Rpc;
use proto::logs::{LogLine, LogStream};
use proto::rpc::{Responses, Streaming};
use tokio::time::{MissedTickBehavior, interval};
use tonic::{Request, Response, Status};
use types::container_spec::Signal;
use worker_api::containers::{Containers, StatisticsQuery, StopOptions, Usage, WaitCondition};

use crate::status;
use crate::streams::{ExitCode, Streams, respond};

/// Marks requests of clients that may not control this machine: containers without a service do not exist
/// for them.
#[derive(Clone, Copy, Debug)]
pub struct TasksOnly;

/// Serves the containers of this node.
#[derive(Clone)]
pub struct ContainersService {
    api: Containers,
    streams: Streams,
}

impl ContainersService {
    #[must_use]
    pub fn new(api: Containers) -> Self {
        Self { streams: Streams::new(api.clone()), api }
    }
}

/// The container that a request selects.
pub(crate) fn key<T>(request: &Request<T>) -> Result<String, Status> {
    let key = request.metadata().get(CONTAINER_KEY);
    let key = key.and_then(|key| key.to_str().ok());
    let missing =
        || Status::invalid_argument(format!("the header {CONTAINER_KEY} must select a container"));
    key.map(str::to_owned).ok_or_else(missing)
}

#[boxed::future]
impl Rpc for ContainersService {
    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecRequest>>,
    ) -> Result<Response<Responses<wire::ExecResponse>>, Status> {
        let key = key(&request)?;
        let exit_code = ExitCode::of(&request);
        let requests = request.into_inner();
        self.streams.execute(&key, requests, exit_code).await
    }

    async fn attach(
        &self,
        request: Request<Streaming<wire::ExecRequest>>,
    ) -> Result<Response<Responses<wire::ExecResponse>>, Status> {
        let key = key(&request)?;
        let exit_code = ExitCode::of(&request);
        let responses = self.streams.attach_client(&key, request.into_inner(), exit_code).await;
        responses.map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardRequest>>,
    ) -> Result<Response<Responses<wire::ForwardResponse>>, Status> {
        let key = key(&request)?;
        let responses = self.streams.connect_to_port(&key, request.into_inner()).await;
        responses.map(Response::new)
    }

    async fn get_file(
        &self,
        request: Request<wire::GetFileRequest>,
    ) -> Result<Response<wire::GetFileResponse>, Status> {
        let key = key(&request)?;
        let file = self.streams.describe_file(&key, request.into_inner().path).await;
        file.map(Response::new)
    }

    async fn read_files(
        &self,
        request: Request<wire::ReadFilesRequest>,
    ) -> Result<Response<Responses<wire::ReadFilesResponse>>, Status> {
        let key = key(&request)?;
        let responses = self.streams.send_files(key, request.into_inner()).await;
        responses.map(Response::new)
    }

    async fn write_files(
        &self,
        request: Request<Streaming<wire::WriteFilesRequest>>,
    ) -> Result<Response<wire::WriteFilesResponse>, Status> {
        let key = key(&request)?;
        let written = self.streams.receive_files(&key, request.into_inner()).await;
        written.map(Response::new)
    }

    async fn list_changes(
        &self,
        request: Request<wire::ListChangesRequest>,
    ) -> Result<Response<Responses<wire::ListChangesResponse>>, Status> {
        let responses = self.streams.send_changes(&key(&request)?).await;
        responses.map(Response::new)
    }

    async fn watch_statistics(
        &self,
        request: Request<wire::WatchStatisticsRequest>,
    ) -> Result<Response<Responses<wire::WatchStatisticsResponse>>, Status> {
        let selected = key(&request).ok();
        let tasks_only = request.extensions().get::<TasksOnly>().is_some();
        let request = request.into_inner();
        let query = StatisticsQuery {
            keys: request.containers.into_iter().chain(selected).collect(),
            interval: Duration::from_nanos(request.interval),
            tasks_only,
        };
        let first = self.api.measure_first(&query).await.map_err(status::of)?;
        let api = self.api.clone();
        Ok(Response::new(respond(&self.streams.connections, |responses| async move {
            if query.interval.is_zero() {
                return Ok(Some(statistics(first, api.routed_requests(&query).await)));
            }
            let mut ticks = interval(query.period());
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let latest = api.measure(&query).await.map_err(status::of)?;
                let latest = statistics(latest, api.routed_requests(&query).await);
                // Without a client, this task ends.
                drop(responses.send(Ok(latest)).await);
            }
        })))
    }

    async fn list_processes(
        &self,
        request: Request<wire::ListProcessesRequest>,
    ) -> Result<Response<wire::ListProcessesResponse>, Status> {
        let key = key(&request)?;
        let list =
            self.api.processes(&key, &request.get_ref().ps_args).await.map_err(status::of)?;
        let processes = list.processes.into_iter().map(|values| wire::Process { values });
        Ok(Response::new(wire::ListProcessesResponse {
            titles: list.titles,
            processes: processes.collect(),
        }))
    }

    async fn inspect(
        &self,
        request: Request<wire::InspectRequest>,
    ) -> Result<Response<wire::InspectResponse>, Status> {
        let with_size = request.get_ref().with_size;
        let document = self.api.describe(&key(&request)?, with_size).await.map_err(status::of)?;
        let json = document.to_json().to_string();
        Ok(Response::new(wire::InspectResponse { json }))
    }

    async fn read_logs(
        &self,
        request: Request<wire::ReadLogsRequest>,
    ) -> Result<Response<Responses<wire::ReadLogsResponse>>, Status> {
        let key = key(&request)?;
        let options = request.into_inner().options.unwrap_or_default();
        let batches = self.api.logs(&key, options.into()).await.map_err(status::of)?;
        let batches = batches.map_ok(|lines| wire::ReadLogsResponse {
            lines: lines.into_iter().map(log_line).collect(),
        });
        Ok(Response::new(batches.map_err(status::of).boxed()))
    }

    async fn wait(
        &self,
        request: Request<wire::WaitRequest>,
    ) -> Result<Response<wire::WaitResponse>, Status> {
        let key = key(&request)?;
        let condition = match request.get_ref().condition() {
            wire::WaitCondition::NotRunning => WaitCondition::NotRunning,
            wire::WaitCondition::NextExit => WaitCondition::NextExit,
            wire::WaitCondition::Removed => WaitCondition::Removed,
        };
        let exit = self.api.wait(&key, condition).await.map_err(status::of)?;
        Ok(Response::new(wire::WaitResponse { exit_code: exit.code, error: exit.error }))
    }

    async fn stop(
        &self,
        request: Request<wire::StopRequest>,
    ) -> Result<Response<wire::StopResponse>, Status> {
        let key = key(&request)?;
        let request = request.into_inner();
        let options = StopOptions {
            signal: request.signal.map(signal).transpose()?,
            grace: request.grace_period.map(Duration::from_nanos),
        };
        let was_running = self.api.stop_any(&key, options).await.map_err(status::of)?;
        Ok(Response::new(wire::StopResponse { was_running }))
    }

    async fn kill(
        &self,
        request: Request<wire::KillRequest>,
    ) -> Result<Response<wire::KillResponse>, Status> {
        let key = key(&request)?;
        let signal = signal(request.get_ref().signal)?;
        self.api.kill_any(&key, signal).await.map_err(status::of)?;
        Ok(Response::new(wire::KillResponse {}))
    }
}

fn signal(number: i32) -> Result<Signal, Status> {
    crate::local::signal(&number.to_string())
}

fn log_line(line: types::logs::LogLine) -> LogLine {
    LogLine {
        timestamp: line.timestamp.0,
        stream: LogStream::from(line.stream).into(),
        line: line.text,
        is_partial: line.is_partial,
        details: line.details,
        ..LogLine::default()
    }
}

fn statistics(
    containers: Vec<Usage>,
    requests: BTreeMap<types::ServiceId, (u64, u64)>,
) -> wire::WatchStatisticsResponse {
    let containers = containers.into_iter().map(|usage| wire::ContainerStatistics {
        id: usage.id,
        name: usage.name,
        time: usage.time.0,
        cpu_nanos: usage.cpu_nanos,
        nano_cpus: usage.nano_cpus,
        memory_bytes: usage.memory_bytes,
        memory_limit_bytes: usage.memory_limit_bytes,
        received_bytes: usage.received_bytes,
        sent_bytes: usage.sent_bytes,
        read_bytes: usage.read_bytes,
        written_bytes: usage.written_bytes,
        processes: usage.processes,
        cpu_user_nanos: usage.cpu_user_nanos,
        cpu_kernel_nanos: usage.cpu_kernel_nanos,
        periods: usage.periods,
        throttled_periods: usage.throttled_periods,
        throttled_nanos: usage.throttled_nanos,
        machine_cpus: usage.machine_cpus,
        received_packets: usage.received_packets,
        received_errors: usage.received_errors,
        received_dropped: usage.received_dropped,
        sent_packets: usage.sent_packets,
        sent_errors: usage.sent_errors,
        sent_dropped: usage.sent_dropped,
    });
    wire::WatchStatisticsResponse {
        containers: containers.collect(),
        requests: requests
            .into_iter()
            .map(|(id, (total, errors))| (id.to_string(), wire::RoutedRequests { total, errors }))
            .collect(),
    }
}
