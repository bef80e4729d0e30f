//! The gRPC service for local containers: those that belong to this machine, and to no service.

use futures::{StreamExt as _, TryStreamExt as _};
use proto::CONTAINER_KEY;
use proto::local as wire;
use proto::local::local_containers_server::LocalContainers as LocalContainersRpc;
use proto::rpc::Responses;
use selection::container::{Container, State};
use tonic::{Request, Status};
use types::container_spec::{Healthcheck, Signal};
use types::filter::Filter;
use types::local::{LocalSpec, RestartPolicy};
use worker_api::containers::{Commit, Containers, ListOptions, StopOptions};

use crate::service::{Reply, service};
use crate::{TasksOnly, status};

/// Serves the local containers of this node.
#[derive(Clone)]
pub struct LocalContainersService(pub Containers);

// `commit` and `export` need the metadata, which can select their container.
service! {
    impl LocalContainersRpc for LocalContainersService;
    messages {
        create(wire::CreateRequest) -> wire::CreateResponse;
        start(wire::StartRequest) -> wire::StartResponse;
        stop(wire::StopRequest) -> wire::StopResponse;
        restart(wire::RestartRequest) -> wire::RestartResponse;
        kill(wire::KillRequest) -> wire::KillResponse;
        pause(wire::PauseRequest) -> wire::PauseResponse;
        remove(wire::RemoveRequest) -> wire::RemoveResponse;
        rename(wire::RenameRequest) -> wire::RenameResponse;
        update(wire::UpdateRequest) -> wire::UpdateResponse;
        list(wire::ListRequest) -> wire::ListResponse;
        prune(wire::PruneRequest) -> wire::PruneResponse;
    }
    requests with metadata {
        commit(wire::CommitRequest) -> wire::CommitResponse;
        export(wire::ExportRequest) -> Responses<wire::ExportResponse>;
    }
}

async fn create(api: &Containers, request: wire::CreateRequest) -> Reply<wire::CreateResponse> {
    let wire::CreateRequest { name, spec } = request;
    let spec = LocalSpec::try_from(spec.unwrap_or_default()).map_err(status::invalid_request)?;
    let created = api.create(&name, spec).await.map_err(status::of)?;
    Ok(wire::CreateResponse { id: created.id, name: created.name, warnings: created.warnings })
}

async fn start(api: &Containers, request: wire::StartRequest) -> Reply<wire::StartResponse> {
    api.start(&request.key).await.map_err(status::of)?;
    Ok(wire::StartResponse {})
}

async fn stop(api: &Containers, request: wire::StopRequest) -> Reply<wire::StopResponse> {
    let options = stop_options(&request.signal, request.grace_period)?;
    api.stop(&request.key, options).await.map_err(status::of)?;
    Ok(wire::StopResponse {})
}

async fn restart(api: &Containers, request: wire::RestartRequest) -> Reply<wire::RestartResponse> {
    let options = stop_options(&request.signal, request.grace_period)?;
    api.restart(&request.key, options).await.map_err(status::of)?;
    Ok(wire::RestartResponse {})
}

async fn kill(api: &Containers, request: wire::KillRequest) -> Reply<wire::KillResponse> {
    let signal = optional_signal(&request.signal)?.unwrap_or(Signal::KILL);
    api.kill(&request.key, signal).await.map_err(status::of)?;
    Ok(wire::KillResponse {})
}

async fn pause(api: &Containers, request: wire::PauseRequest) -> Reply<wire::PauseResponse> {
    api.pause(&request.key, request.is_paused).await.map_err(status::of)?;
    Ok(wire::PauseResponse {})
}

async fn remove(api: &Containers, request: wire::RemoveRequest) -> Reply<wire::RemoveResponse> {
    if request.is_link {
        // The key is `CONTAINER/ALIAS`. Only this link is removed, and both containers remain.
        api.unlink(&request.key).await.map_err(status::of)?;
    } else {
        api.remove(&request.key, request.force, request.with_volumes).await.map_err(status::of)?;
    }
    Ok(wire::RemoveResponse {})
}

async fn rename(api: &Containers, request: wire::RenameRequest) -> Reply<wire::RenameResponse> {
    api.rename(&request.key, &request.name).await.map_err(status::of)?;
    Ok(wire::RenameResponse {})
}

async fn update(api: &Containers, mut request: wire::UpdateRequest) -> Reply<wire::UpdateResponse> {
    let policy = request.restart.take().map(RestartPolicy::try_from);
    let restart = policy.transpose().map_err(status::invalid_request)?;
    let weight = request
        .block_io_weight
        .map(u16::try_from)
        .transpose()
        .map_err(|_| Status::invalid_argument("block I/O weight: use 10 to 1000"))?;
    let key = std::mem::take(&mut request.key);
    let updating = api.update(&key, restart, move |resources, cpu_period_us| {
        // The period belongs to the CPU limit, so a new limit also replaces or resets the period.
        if request.nano_cpus.is_some() {
            *cpu_period_us = request.cpu_period_us;
        }
        set_if_given(&mut resources.limits.nano_cpus, request.nano_cpus);
        set_if_given(&mut resources.limits.memory_bytes, request.memory_bytes);
        set_if_given(&mut resources.limits.pids, request.pids);
        let reserved = &mut resources.reservations;
        set_if_given(&mut reserved.memory_bytes, request.memory_reservation_bytes);
        set_if_given(&mut resources.cpu.shares, request.cpu_shares);
        resources.swap_bytes = request.swap_bytes.or(resources.swap_bytes);
        set_if_given(&mut resources.cpu.cpuset_cpus, request.cpuset_cpus);
        set_if_given(&mut resources.cpu.cpuset_mems, request.cpuset_mems);
        set_if_given(&mut resources.block_io.weight, weight);
    });
    updating.await.map_err(status::of)?;
    Ok(wire::UpdateResponse {})
}

fn set_if_given<T>(field: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *field = value;
    }
}

async fn list(api: &Containers, request: wire::ListRequest) -> Reply<wire::ListResponse> {
    let options = ListOptions {
        all: request.all,
        with_size: request.with_size,
        with_details: request.with_details,
    };
    let listed = api.list(options).await.map_err(status::of)?;
    Ok(wire::ListResponse { containers: listed.into_iter().map(container_message).collect() })
}

async fn prune(api: &Containers, request: wire::PruneRequest) -> Reply<wire::PruneResponse> {
    let (ids, reclaimed_bytes) =
        api.prune(&parse_filters(&request.filters)?).await.map_err(status::of)?;
    Ok(wire::PruneResponse { ids, reclaimed_bytes })
}

async fn commit(
    api: &Containers,
    request: Request<wire::CommitRequest>,
) -> Reply<wire::CommitResponse> {
    let key = container_key(&request, &request.get_ref().key)?;
    let request = request.into_inner();
    let healthcheck = request.healthcheck.map(Healthcheck::try_from).transpose();
    let commit = Commit {
        image: request.image,
        author: request.author,
        message: request.message,
        healthcheck: healthcheck.map_err(status::invalid_request)?,
        changes: request.changes,
        pause: request.pause,
    };
    let image_id = api.commit(&key, commit).await.map_err(status::of)?.to_string();
    Ok(wire::CommitResponse { image_id })
}

async fn export(
    api: &Containers,
    request: Request<wire::ExportRequest>,
) -> Reply<Responses<wire::ExportResponse>> {
    let key = container_key(&request, &request.get_ref().key)?;
    let chunks = api.export(&key).await.map_err(status::of)?;
    let responses = chunks.map_ok(|data| wire::ExportResponse { data });
    Ok(responses.map_err(status::of).boxed())
}

/// The name or ID of the container for a request. A remote client (`TasksOnly`) is only permitted
/// the key in the metadata. Other clients can use `in_message`, the key in their message.
fn container_key<T>(request: &Request<T>, in_message: &str) -> Result<String, Status> {
    let is_local_caller = request.extensions().get::<TasksOnly>().is_none();
    if is_local_caller && !request.metadata().contains_key(CONTAINER_KEY) {
        return Ok(in_message.to_owned());
    }
    crate::streams::selected_key(request)
}

fn stop_options(signal: &str, grace_nanos: Option<u64>) -> Result<StopOptions, Status> {
    Ok(StopOptions {
        signal: optional_signal(signal)?,
        grace: grace_nanos.map(std::time::Duration::from_nanos),
    })
}

/// Parses a signal; `None` for an empty text.
fn optional_signal(text: &str) -> Result<Option<Signal>, Status> {
    if text.is_empty() { Ok(None) } else { parse_signal(text).map(Some) }
}

pub(crate) fn parse_signal(text: &str) -> Result<Signal, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("Invalid signal: {error}")))
}

pub(crate) fn parse_filters(texts: &[String]) -> Result<Vec<Filter>, Status> {
    let invalid = |problem: String| Status::invalid_argument(format!("invalid filter: {problem}"));
    texts.iter().map(|text| text.parse().map_err(invalid)).collect()
}

fn container_message(container: Container) -> wire::Container {
    let state = match container.state {
        State::Created => wire::State::Created,
        State::Running => wire::State::Running,
        State::Paused => wire::State::Paused,
        State::Restarting => wire::State::Restarting,
        State::Exited => wire::State::Exited,
        State::Removing => wire::State::Removing,
        State::Dead => wire::State::Dead,
    };
    wire::Container {
        id: container.id,
        name: container.name,
        image: container.image,
        image_id: container.image_id,
        command: container.command,
        created: container.created.0,
        started: container.started.0,
        finished: container.finished.0,
        state: state.into(),
        ports: container.ports.iter().map(Into::into).collect(),
        exit_code: container.exit_code,
        health: container.health,
        labels: container.labels,
        networks: container.networks,
        mounts: container.mounts,
        is_task: container.is_task,
        size_bytes: container.size_bytes,
        total_size_bytes: container.total_size_bytes,
        restart_count: container.restart_count,
        network_keys: container.network_keys,
        mount_targets: container.mount_targets,
        ancestors: container.ancestors,
    }
}
