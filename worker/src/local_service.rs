//! Service for local containers on the local socket.

mod list;

use failure::chain;
use local::{Error, LocalContainers, StopOptions};
use proto::EXIT_CODE_KEY;
use proto::local as wire;
use proto::local::local_containers_server::LocalContainers as Rpc;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};
use types::Timestamp;
use types::container_spec::Signal;
use types::local::{LocalSpec, RestartPolicy};

use crate::ContainersService;
use crate::containers::Responses;
use crate::networks_service::status as network_status;

/// Serves the local containers of this node.
#[derive(Clone)]
pub struct LocalContainersService {
    /// `None` if the engine runs no containers.
    local: Option<LocalContainers>,
    /// Also lists the containers of tasks.
    containers: ContainersService,
}

impl LocalContainersService {
    pub(crate) fn new(local: Option<LocalContainers>, containers: ContainersService) -> Self {
        Self { local, containers }
    }

    fn local(&self) -> Result<&LocalContainers, Status> {
        let local = self.local.as_ref();
        local.ok_or_else(|| Status::unimplemented("this node runs no containers"))
    }
}

#[boxed::future]
impl Rpc for LocalContainersService {
    type ExportStream = Responses<wire::ExportResponse>;

    async fn create(
        &self,
        request: Request<wire::CreateRequest>,
    ) -> Result<Response<wire::CreateResponse>, Status> {
        let wire::CreateRequest { name, spec } = request.into_inner();
        let spec = LocalSpec::try_from(spec.unwrap_or_default());
        let spec = spec.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let created = self.local()?.create(&name, spec).await.map_err(status)?;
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
        let started = self.local()?.start(&request.into_inner().key).await;
        started.map_err(status)?;
        Ok(Response::new(wire::StartResponse {}))
    }

    async fn stop(
        &self,
        request: Request<wire::StopRequest>,
    ) -> Result<Response<wire::StopResponse>, Status> {
        let request = request.into_inner();
        let options = stop_options(&request.signal, request.grace_period)?;
        let stopped = self.local()?.stop(&request.key, options).await;
        stopped.map_err(status)?;
        Ok(Response::new(wire::StopResponse {}))
    }

    async fn restart(
        &self,
        request: Request<wire::RestartRequest>,
    ) -> Result<Response<wire::RestartResponse>, Status> {
        let request = request.into_inner();
        let options = stop_options(&request.signal, request.grace_period)?;
        let restarted = self.local()?.restart(&request.key, options).await;
        restarted.map_err(status)?;
        Ok(Response::new(wire::RestartResponse {}))
    }

    async fn kill(
        &self,
        request: Request<wire::KillRequest>,
    ) -> Result<Response<wire::KillResponse>, Status> {
        let request = request.into_inner();
        let signal = signal(&request.signal)?.unwrap_or(Signal::KILL);
        let killed = self.local()?.kill(&request.key, signal).await;
        killed.map_err(status)?;
        Ok(Response::new(wire::KillResponse {}))
    }

    async fn pause(
        &self,
        request: Request<wire::PauseRequest>,
    ) -> Result<Response<wire::PauseResponse>, Status> {
        let request = request.into_inner();
        let paused = self.local()?.pause(&request.key, request.is_paused).await;
        paused.map_err(status)?;
        Ok(Response::new(wire::PauseResponse {}))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveRequest>,
    ) -> Result<Response<wire::RemoveResponse>, Status> {
        let request = request.into_inner();
        if request.is_link {
            let unlinked = self.local()?.unlink(&request.key).await;
            unlinked.map_err(status)?;
            return Ok(Response::new(wire::RemoveResponse {}));
        }
        let (force, with_volumes) = (request.force, request.with_volumes);
        let removed = self
            .local()?
            .remove(&request.key, force, with_volumes)
            .await;
        removed.map_err(status)?;
        Ok(Response::new(wire::RemoveResponse {}))
    }

    async fn rename(
        &self,
        request: Request<wire::RenameRequest>,
    ) -> Result<Response<wire::RenameResponse>, Status> {
        let request = request.into_inner();
        let renamed = self.local()?.rename(&request.key, &request.name).await;
        renamed.map_err(status)?;
        Ok(Response::new(wire::RenameResponse {}))
    }

    async fn update(
        &self,
        request: Request<wire::UpdateRequest>,
    ) -> Result<Response<wire::UpdateResponse>, Status> {
        let mut request = request.into_inner();
        let restart = request.restart.take().map(RestartPolicy::try_from);
        let restart = restart.transpose();
        let restart = restart.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let weight = request.block_io_weight.map(u16::try_from).transpose();
        let weight =
            weight.map_err(|_| Status::invalid_argument("block I/O weight: use 10 to 1000"))?;
        let (local, key) = (self.local()?, std::mem::take(&mut request.key));
        let updated = local.update(&key, restart, move |resources| {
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
        updated.await.map_err(status)?;
        Ok(Response::new(wire::UpdateResponse {}))
    }

    async fn list(
        &self,
        request: Request<wire::ListRequest>,
    ) -> Result<Response<wire::ListResponse>, Status> {
        let containers = self.containers_of_node(request.into_inner()).await?;
        Ok(Response::new(wire::ListResponse { containers }))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneRequest>,
    ) -> Result<Response<wire::PruneResponse>, Status> {
        let filters = request.into_inner().filters;
        let filters = filters.iter().map(|text| text.parse());
        let filters: Vec<_> = filters
            .collect::<Result<_, _>>()
            .map_err(|problem: String| {
                Status::invalid_argument(format!("invalid filter: {problem}"))
            })?;
        let pruned = self.local()?.prune(&filters, Timestamp::now()).await;
        let (ids, reclaimed_bytes) = pruned.map_err(status)?;
        Ok(Response::new(wire::PruneResponse {
            ids,
            reclaimed_bytes,
        }))
    }

    async fn commit(
        &self,
        request: Request<wire::CommitRequest>,
    ) -> Result<Response<wire::CommitResponse>, Status> {
        let image_id = self
            .containers
            .commit(request.into_inner())
            .await?
            .to_string();
        Ok(Response::new(wire::CommitResponse { image_id }))
    }

    async fn export(
        &self,
        request: Request<wire::ExportRequest>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        let archive = self.containers.export(&request.into_inner().key).await;
        archive.map(Response::new)
    }
}

fn stop_options(signal: &str, grace: Option<u64>) -> Result<StopOptions, Status> {
    Ok(StopOptions {
        signal: self::signal(signal)?,
        grace: grace.map(std::time::Duration::from_nanos),
    })
}

/// Parses a signal; `None` for an empty text.
fn signal(text: &str) -> Result<Option<Signal>, Status> {
    let signal = (!text.is_empty()).then(|| text.parse::<Signal>());
    let signal = signal.transpose();
    signal.map_err(|error| Status::invalid_argument(format!("Invalid signal: {error}")))
}

/// Maps an error to a gRPC code. If the program was not executed, the metadata contains the exit code.
pub(crate) fn status(error: Error) -> Status {
    let text = chain(&error);
    match error {
        Error::Unknown(_) | Error::NoImage(_) => Status::not_found(text),
        Error::Ambiguous { .. } | Error::InvalidName(_) | Error::Invalid(_) => {
            Status::invalid_argument(text)
        }
        Error::NameInUse { .. } => Status::already_exists(text),
        Error::Conflict { .. } => Status::failed_precondition(text),
        Error::Start { exit_code, .. } => {
            let mut status = Status::aborted(text);
            if let Some(code) = exit_code {
                let code = MetadataValue::from(code);
                status.metadata_mut().insert(EXIT_CODE_KEY, code);
            }
            status
        }
        Error::InvalidNetworks(_) => Status::invalid_argument(text),
        Error::Network(error) => network_status(&error),
        Error::Stopping => Status::unavailable(text),
        Error::Runtime(_)
        | Error::Executor(_)
        | Error::Volume(_)
        | Error::File(_)
        | Error::Unrecorded { .. } => Status::internal(text),
    }
}
