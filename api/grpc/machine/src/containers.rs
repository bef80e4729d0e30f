//! The gRPC service for single containers of this node, both local ones and those of tasks.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use proto::containers as wire;
use proto::containers::containers_server::Containers as ContainersRpc;
use proto::logs::{LogLine, LogStream};
use proto::rpc::{Responses, Streaming};
use tokio::time::{MissedTickBehavior, interval};
use tonic::{Request, Status};
use types::Timestamp;
use types::container_spec::Signal;
use worker_api::containers::{Containers, StatisticsQuery, StopOptions, Usage, WaitCondition};

use crate::responder::Responder;
use crate::service::{Reply, service};
use crate::status;
use crate::streams::attach::attach;
use crate::streams::exec::exec;
use crate::streams::files::{get_file, list_changes, read_files, write_files};
use crate::streams::forward::forward;
use crate::streams::{RESPONSES_MAX, Streams, selected_key};

/// A request extension for clients that may not control this machine. They only see the containers
/// of tasks, and no local containers.
#[derive(Clone, Copy, Debug)]
pub struct TasksOnly;

/// Serves the containers of this node.
#[derive(Clone)]
pub struct ContainersService(Streams);

impl ContainersService {
    #[must_use]
    pub fn new(api: Containers) -> Self {
        Self(Streams { api, responder: Responder::new("container", RESPONSES_MAX) })
    }
}

service! {
    impl ContainersRpc for ContainersService;
    requests with metadata {
        exec(Streaming<wire::ExecRequest>) -> Responses<wire::ExecResponse>;
        attach(Streaming<wire::ExecRequest>) -> Responses<wire::ExecResponse>;
        forward(Streaming<wire::ForwardRequest>) -> Responses<wire::ForwardResponse>;
        get_file(wire::GetFileRequest) -> wire::GetFileResponse;
        read_files(wire::ReadFilesRequest) -> Responses<wire::ReadFilesResponse>;
        write_files(Streaming<wire::WriteFilesRequest>) -> wire::WriteFilesResponse;
        list_changes(wire::ListChangesRequest) -> Responses<wire::ListChangesResponse>;
        watch_statistics(wire::WatchStatisticsRequest) -> Responses<wire::WatchStatisticsResponse>;
        list_usage(wire::ListUsageRequest) -> wire::ListUsageResponse;
        watch_requests(wire::WatchRequestsRequest) -> Responses<wire::WatchRequestsResponse>;
        list_processes(wire::ListProcessesRequest) -> wire::ListProcessesResponse;
        inspect(wire::InspectRequest) -> wire::InspectResponse;
        read_logs(wire::ReadLogsRequest) -> Responses<wire::ReadLogsResponse>;
        wait(wire::WaitRequest) -> wire::WaitResponse;
        stop(wire::StopRequest) -> wire::StopResponse;
        kill(wire::KillRequest) -> wire::KillResponse;
    }
}

async fn watch_requests(
    streams: &Streams,
    request: Request<wire::WatchRequestsRequest>,
) -> Reply<Responses<wire::WatchRequestsResponse>> {
    const POLL_INTERVAL: Duration = Duration::from_millis(250);
    let wire::WatchRequestsRequest { host, follow } = request.into_inner();
    let mut log = streams.api.access_log().map_err(status::of)?;
    Ok(streams.responder.respond(|responses| async move {
        let mut is_first = true;
        loop {
            let (requests, missed) = log.read().await.map_err(Status::unavailable)?;
            let matching = requests.iter().filter(|request| request.is_for(&host));
            let requests: Vec<_> = matching.map(Into::into).collect();
            if is_first || missed > 0 || !requests.is_empty() {
                // If the client has disconnected, the responder ends this loop.
                drop(responses.send(Ok(wire::WatchRequestsResponse { requests, missed })).await);
            }
            if !follow {
                return Ok(None);
            }
            is_first = false;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }))
}

async fn watch_statistics(
    streams: &Streams,
    request: Request<wire::WatchStatisticsRequest>,
) -> Reply<Responses<wire::WatchStatisticsResponse>> {
    // Here the metadata is optional. If no container is named, all running ones are measured.
    let selected = selected_key(&request).ok();
    let tasks_only = request.extensions().get::<TasksOnly>().is_some();
    let request = request.into_inner();
    let query = StatisticsQuery {
        keys: request.containers.into_iter().chain(selected).collect(),
        interval: Duration::from_nanos(request.interval),
        tasks_only,
    };
    // Even with an interval, this measurement is needed: it refuses keys that select nothing.
    let first_usage = streams.api.measure_first(&query).await.map_err(status::of)?;
    let api = streams.api.clone();
    Ok(streams.responder.respond(|responses| async move {
        if query.interval.is_zero() {
            // Without an interval, the client wants a single measurement as the only response.
            return Ok(Some(statistics_response(&api, &query, first_usage).await));
        }
        let mut ticks = interval(query.effective_interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let usage = api.measure(&query).await.map_err(status::of)?;
            let response = statistics_response(&api, &query, usage).await;
            // If the client has disconnected, the responder ends this loop.
            drop(responses.send(Ok(response)).await);
        }
    }))
}

async fn list_usage(
    streams: &Streams,
    request: Request<wire::ListUsageRequest>,
) -> Reply<wire::ListUsageResponse> {
    let request = request.into_inner();
    let parse = |id: &String| {
        id.parse().map_err(|_| {
            Status::invalid_argument(format!("service_ids: {id:?} is not the full ID of a service"))
        })
    };
    let services = request.service_ids.iter().map(parse).collect::<Result<_, _>>()?;
    let samples = streams.api.usage_history(Timestamp(request.since), services).await;
    Ok(wire::ListUsageResponse { samples: samples.iter().map(Into::into).collect() })
}

async fn list_processes(
    streams: &Streams,
    request: Request<wire::ListProcessesRequest>,
) -> Reply<wire::ListProcessesResponse> {
    let key = selected_key(&request)?;
    let list = streams.api.processes(&key, &request.get_ref().ps_args).await.map_err(status::of)?;
    let processes = list.processes.into_iter().map(|values| wire::Process { values });
    Ok(wire::ListProcessesResponse { titles: list.titles, processes: processes.collect() })
}

async fn inspect(
    streams: &Streams,
    request: Request<wire::InspectRequest>,
) -> Reply<wire::InspectResponse> {
    let with_size = request.get_ref().with_size;
    let document =
        streams.api.describe(&selected_key(&request)?, with_size).await.map_err(status::of)?;
    let json = document.to_json().to_string();
    Ok(wire::InspectResponse { json })
}

async fn read_logs(
    streams: &Streams,
    request: Request<wire::ReadLogsRequest>,
) -> Reply<Responses<wire::ReadLogsResponse>> {
    let key = selected_key(&request)?;
    let options = request.into_inner().options.unwrap_or_default();
    let batches = streams.api.logs(&key, options.into()).await.map_err(status::of)?;
    let responses = batches.map_ok(|lines| wire::ReadLogsResponse {
        lines: lines.into_iter().map(log_line).collect(),
    });
    Ok(responses.map_err(status::of).boxed())
}

async fn wait(streams: &Streams, request: Request<wire::WaitRequest>) -> Reply<wire::WaitResponse> {
    let key = selected_key(&request)?;
    let condition = match request.get_ref().condition() {
        wire::WaitCondition::NotRunning => WaitCondition::NotRunning,
        wire::WaitCondition::NextExit => WaitCondition::NextExit,
        wire::WaitCondition::Removed => WaitCondition::Removed,
    };
    let exit = streams.api.wait(&key, condition).await.map_err(status::of)?;
    Ok(wire::WaitResponse { exit_code: exit.code, error: exit.error })
}

async fn stop(streams: &Streams, request: Request<wire::StopRequest>) -> Reply<wire::StopResponse> {
    let key = selected_key(&request)?;
    let request = request.into_inner();
    let options = StopOptions {
        signal: request.signal.map(signal_from_number).transpose()?,
        grace: request.grace_period.map(Duration::from_nanos),
    };
    let was_running = streams.api.stop_local_or_task(&key, options).await.map_err(status::of)?;
    Ok(wire::StopResponse { was_running })
}

async fn kill(streams: &Streams, request: Request<wire::KillRequest>) -> Reply<wire::KillResponse> {
    let key = selected_key(&request)?;
    let signal = signal_from_number(request.get_ref().signal)?;
    streams.api.kill_local_or_task(&key, signal).await.map_err(status::of)?;
    Ok(wire::KillResponse {})
}

fn signal_from_number(number: i32) -> Result<Signal, Status> {
    crate::local::parse_signal(&number.to_string())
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

fn container_statistics(measured: Usage) -> wire::ContainerStatistics {
    let usage = measured.counters.usage;
    let interfaces = measured.counters.interfaces.into_iter().map(|(name, traffic)| {
        let counters = wire::InterfaceStatistics {
            received_bytes: traffic.received_bytes,
            received_packets: traffic.received_packets,
            received_errors: traffic.received_errors,
            received_dropped: traffic.received_dropped,
            sent_bytes: traffic.sent_bytes,
            sent_packets: traffic.sent_packets,
            sent_errors: traffic.sent_errors,
            sent_dropped: traffic.sent_dropped,
        };
        (name, counters)
    });
    let interfaces: Vec<_> = interfaces.collect();
    let sum = |counter: fn(&wire::InterfaceStatistics) -> u64| {
        interfaces.iter().map(|(_, counters)| counter(counters)).sum()
    };
    let disks = usage.disks.iter().map(|disk| wire::DiskStatistics {
        major: disk.major,
        minor: disk.minor,
        read_bytes: disk.read_bytes,
        written_bytes: disk.written_bytes,
    });
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    wire::ContainerStatistics {
        id: measured.id,
        name: measured.name,
        time: measured.time.0,
        nano_cpus: measured.nano_cpus,
        machine_cpus: measured.machine_cpus,
        memory_limit_bytes: measured.memory_limit_bytes,
        cpu_nanos: nanos(usage.cpu),
        cpu_user_nanos: nanos(usage.cpu_user),
        cpu_kernel_nanos: nanos(usage.cpu_kernel),
        periods: usage.periods,
        throttled_periods: usage.throttled_periods,
        throttled_nanos: nanos(usage.throttled),
        memory_bytes: usage.memory_bytes,
        cached_bytes: usage.cached_bytes,
        processes: usage.processes,
        read_bytes: usage.disks.iter().map(|disk| disk.read_bytes).sum(),
        written_bytes: usage.disks.iter().map(|disk| disk.written_bytes).sum(),
        received_bytes: sum(|counters| counters.received_bytes),
        received_packets: sum(|counters| counters.received_packets),
        received_errors: sum(|counters| counters.received_errors),
        received_dropped: sum(|counters| counters.received_dropped),
        sent_bytes: sum(|counters| counters.sent_bytes),
        sent_packets: sum(|counters| counters.sent_packets),
        sent_errors: sum(|counters| counters.sent_errors),
        sent_dropped: sum(|counters| counters.sent_dropped),
        disks: disks.collect(),
        interfaces: interfaces.into_iter().collect(),
        processor_nanos: usage.processor_nanos,
    }
}

/// Adds the counters of this node's proxy and of its machine to those of the containers.
async fn statistics_response(
    api: &Containers,
    query: &StatisticsQuery,
    usages: Vec<Usage>,
) -> wire::WatchStatisticsResponse {
    let requests = api.routed_requests(query).await;
    let machine = api.measure_machine(query).await.map(|counters| (&counters).into());
    let containers = usages.into_iter().map(container_statistics);
    let routed = requests.into_iter().map(|(id, [stable, candidate])| {
        let counts = wire::RoutedRequests {
            total: stable.total + candidate.total,
            errors: stable.errors + candidate.errors,
            micros: stable.micros.saturating_add(candidate.micros),
            candidate_total: candidate.total,
            candidate_errors: candidate.errors,
            candidate_micros: candidate.micros,
        };
        (id.to_string(), counts)
    });
    wire::WatchStatisticsResponse {
        containers: containers.collect(),
        requests: routed.collect(),
        machine,
    }
}
