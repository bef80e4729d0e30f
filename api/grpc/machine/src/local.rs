//! Service for local containers.

use futures::{StreamExt as _, TryStreamExt as _};
use proto::CONTAINER_KEY;
use proto::local as wire;
use proto::local::local_containers_server::LocalContainers as Rpc;
use proto::rpc::Responses;
use selection::container::{Container, State};
use tonic::{Request, Response, Status};
use types::container_spec::{Healthcheck, Signal};
use types::filter::Filter;
use types::local::{LocalSpec, RestartPolicy};
use worker_api::containers::{Commit, Containers, ListOptions, StopOptions};

use crate::{TasksOnly, status};

/// Serves the local containers of this node.
#[derive(Clone)]
pub struct LocalContainersService(pub Containers);

#[boxed::future]
impl Rpc for LocalContainersService {
    async fn create(
        &self,
        request: Request<wire::CreateRequest>,
    ) -> Result<Response<wire::CreateResponse>, Status> {
        let wire::CreateRequest { name, spec } = request.into_inner();
        let spec = LocalSpec::try_from(spec.unwrap_or_default()).map_err(status::invalid)?;
        let created = self.0.create(&name, spec).await.map_err(status::of)?;
        Ok(Response::new(wire::CreateResponse {
            id: created.id,
            name: created.name,
            warnings: created.warnings,
        }))
    }

    async fn start(
        &self,
        request: Request<wire::StartRequest>,
    ) -> Result<Response<wire::StartResponse>, Status> {
        let started = self.0.start(&request.into_inner().key).await;
        started.map_err(status::of)?;
        Ok(Response::new(wire::StartResponse {}))
    }

    async fn stop(
        &self,
        request: Request<wire::StopRequest>,
    ) -> Result<Response<wire::StopResponse>, Status> {
        let request = request.into_inner();
        let options = stop_options(&request.signal, request.grace_period)?;
        let stopped = self.0.stop(&request.key, options).await;
        stopped.map_err(status::of)?;
        Ok(Response::new(wire::StopResponse {}))
    }

    async fn restart(
        &self,
        request: Request<wire::RestartRequest>,
    ) -> Result<Response<wire::RestartResponse>, Status> {
        let request = request.into_inner();
        let options = stop_options(&request.signal, request.grace_period)?;
        let restarted = self.0.restart(&request.key, options).await;
        restarted.map_err(status::of)?;
        Ok(Response::new(wire::RestartResponse {}))
    }

    async fn kill(
        &self,
        request: Request<wire::KillRequest>,
    ) -> Result<Response<wire::KillResponse>, Status> {
        let request = request.into_inner();
        let signal = optional_signal(&request.signal)?.unwrap_or(Signal::KILL);
        let killed = self.0.kill(&request.key, signal).await;
        killed.map_err(status::of)?;
        Ok(Response::new(wire::KillResponse {}))
    }

    async fn pause(
        &self,
        request: Request<wire::PauseRequest>,
    ) -> Result<Response<wire::PauseResponse>, Status> {
        let request = request.into_inner();
        let paused = self.0.pause(&request.key, request.is_paused).await;
        paused.map_err(status::of)?;
        Ok(Response::new(wire::PauseResponse {}))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveRequest>,
    ) -> Result<Response<wire::RemoveResponse>, Status> {
        let request = request.into_inner();
        if request.is_link {
            let unlinked = self.0.unlink(&request.key).await;
            unlinked.map_err(status::of)?;
            return Ok(Response::new(wire::RemoveResponse {}));
        }
        let force = request.force;
        let with_volumes = request.with_volumes;
        let removed = self.0.remove(&request.key, force, with_volumes).await;
        removed.map_err(status::of)?;
        Ok(Response::new(wire::RemoveResponse {}))
    }

    async fn rename(
        &self,
        request: Request<wire::RenameRequest>,
    ) -> Result<Response<wire::RenameResponse>, Status> {
        let request = request.into_inner();
        let renamed = self.0.rename(&request.key, &request.name).await;
        renamed.map_err(status::of)?;
        Ok(Response::new(wire::RenameResponse {}))
    }

    async fn update(
        &self,
        request: Request<wire::UpdateRequest>,
    ) -> Result<Response<wire::UpdateResponse>, Status> {
        let mut request = request.into_inner();
        let restart = request
            .restart
            .take()
            .map(RestartPolicy::try_from)
            .transpose()
            .map_err(status::invalid)?;
        let weight = request
            .block_io_weight
            .map(u16::try_from)
            .transpose()
            .map_err(|_| Status::invalid_argument("block I/O weight: use 10 to 1000"))?;
        let key = std::mem::take(&mut request.key);
        let updated = self.0.update(&key, restart, move |resources, cpu_period_us| {
            if request.nano_cpus.is_some() {
                *cpu_period_us = request.cpu_period_us;
            }
            let set = |value: &mut u64, new: Option<u64>| *value = new.unwrap_or(*value);
            set(&mut resources.limits.nano_cpus, request.nano_cpus);
            set(&mut resources.limits.memory_bytes, request.memory_bytes);
            set(&mut resources.limits.pids, request.pids);
            let reserved = &mut resources.reservations;
            set(&mut reserved.memory_bytes, request.memory_reservation_bytes);
            set(&mut resources.cpu.shares, request.cpu_shares);
            resources.swap_bytes = request.swap_bytes.or(resources.swap_bytes);
            for (value, new) in [
                (&mut resources.cpu.cpuset_cpus, request.cpuset_cpus),
                (&mut resources.cpu.cpuset_mems, request.cpuset_mems),
            ] {
                *value = new.unwrap_or_else(|| std::mem::take(value));
            }
            let io = &mut resources.block_io;
            io.weight = weight.unwrap_or(io.weight);
        });
        updated.await.map_err(status::of)?;
        Ok(Response::new(wire::UpdateResponse {}))
    }

    async fn list(
        &self,
        request: Request<wire::ListRequest>,
    ) -> Result<Response<wire::ListResponse>, Status> {
        let request = request.into_inner();
        let options = ListOptions {
            all: request.all,
            with_size: request.with_size,
            with_details: request.with_details,
        };
        let containers =
            self.0.list(options).await.map_err(status::of)?.into_iter().map(message).collect();
        Ok(Response::new(wire::ListResponse { containers }))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneRequest>,
    ) -> Result<Response<wire::PruneResponse>, Status> {
        let pruned = self.0.prune(&filters(&request.get_ref().filters)?).await;
        let (ids, reclaimed_bytes) = pruned.map_err(status::of)?;
        Ok(Response::new(wire::PruneResponse { ids, reclaimed_bytes }))
    }

    async fn commit(
        &self,
        request: Request<wire::CommitRequest>,
    ) -> Result<Response<wire::CommitResponse>, Status> {
        let key = selected(&request, &request.get_ref().key)?;
        let request = request.into_inner();
        let healthcheck = request.healthcheck.map(Healthcheck::try_from).transpose();
        let commit = Commit {
            image: request.image,
            author: request.author,
            message: request.message,
            healthcheck: healthcheck.map_err(status::invalid)?,
            changes: request.changes,
            pause: request.pause,
        };
        let image = self.0.commit(&key, commit).await;
        let image_id = image.map_err(status::of)?.to_string();
        Ok(Response::new(wire::CommitResponse { image_id }))
    }

    async fn export(
        &self,
        request: Request<wire::ExportRequest>,
    ) -> Result<Response<Responses<wire::ExportResponse>>, Status> {
        let key = selected(&request, &request.get_ref().key)?;
        let chunks = self.0.export(&key).await.map_err(status::of)?;
        let responses = chunks.map_ok(|data| wire::ExportResponse { data });
        Ok(Response::new(responses.map_err(status::of).boxed()))
    }
}

/// The container that the router has found and permitted, or else the one in the message.
fn selected<T>(request: &Request<T>, in_message: &str) -> Result<String, Status> {
    let is_local = request.extensions().get::<TasksOnly>().is_none();
    if is_local && !request.metadata().contains_key(CONTAINER_KEY) {
        return Ok(in_message.to_owned());
    }
    crate::containers::key(request)
}

fn stop_options(signal: &str, grace: Option<u64>) -> Result<StopOptions, Status> {
    Ok(StopOptions {
        signal: optional_signal(signal)?,
        grace: grace.map(std::time::Duration::from_nanos),
    })
}

/// Parses a signal; `None` for an empty text.
fn optional_signal(text: &str) -> Result<Option<Signal>, Status> {
    (!text.is_empty()).then(|| signal(text)).transpose()
}

pub(crate) fn signal(text: &str) -> Result<Signal, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("Invalid signal: {error}")))
}

pub(crate) fn filters(texts: &[String]) -> Result<Vec<Filter>, Status> {
    let invalid = |problem: String| Status::invalid_argument(format!("invalid filter: {problem}"));
    texts.iter().map(|text| text.parse().map_err(invalid)).collect()
}

fn message(container: Container) -> wire::Container {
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
