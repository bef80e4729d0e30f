//! The RPCs of scheduled backups that run restic on this machine, or that come from nodes.

pub(crate) mod images;
mod schedule;
pub(crate) mod state;
mod swarm;

use std::sync::{Arc, Weak};

use api_grpc::status;
use futures::stream;
use manager::store::backups::repository;
use proto::backups::backups_server::{Backups, BackupsServer};
use proto::backups::{
    FetchSwarmRequest, FetchSwarmResponse, ListSnapshotsRequest, ListSnapshotsResponse,
    ReportRequest, ReportResponse, SetupRequest, SetupResponse,
};
use proto::rpc::{Responses, streamed};
pub(crate) use schedule::keep_schedule;
use tonic::{Request, Response, Status};
use types::Timestamp;
use types::backup::{IMAGE_DEFAULT, Repository};
use worker::backup::restic;

use self::swarm::SwarmBackup;
use crate::environment::Environment;

const CHUNK_BYTES: usize = 1 << 20;
/// The longest name of a service that is looked up.
const NAME_BYTES_MAX: usize = 255;

pub(crate) fn service(environment: &Arc<Environment>) -> BackupsServer {
    BackupsServer::new(BackupService(Arc::downgrade(environment)))
}

/// The reference is weak, because connections can outlast the daemon.
struct BackupService(Weak<Environment>);

impl BackupService {
    fn environment(&self) -> Result<Arc<Environment>, Status> {
        self.0.upgrade().ok_or_else(|| Status::unavailable("the daemon is stopping"))
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn decoded<M, T: TryFrom<M, Error = proto::ConvertError>>(
    messages: Vec<M>,
) -> Result<Vec<T>, Status> {
    messages.into_iter().map(|message| T::try_from(message).map_err(invalid)).collect()
}

/// Converts and checks the settings of a user.
pub(crate) fn checked(message: proto::objects::Repository) -> Result<Repository, Status> {
    let repository = Repository::try_from(message).map_err(invalid)?;
    repository.check().map_err(invalid)?;
    Ok(Repository { name: String::new(), ..repository })
}

/// Like [`checked`], with the default for a missing image.
fn destination(message: proto::objects::Repository) -> Result<Repository, Status> {
    let mut destination = checked(message)?;
    if destination.image.is_empty() {
        IMAGE_DEFAULT.clone_into(&mut destination.image);
    }
    Ok(destination)
}

#[boxed::future]
impl Backups for BackupService {
    async fn setup(
        &self,
        request: Request<SetupRequest>,
    ) -> Result<Response<SetupResponse>, Status> {
        let environment = self.environment()?;
        let api = environment.control.started_api().await?;
        api.catch_up_for_write().await.map_err(status::of)?;
        let SetupRequest { repository, skips_tests } = request.into_inner();
        let Some(message) = repository else {
            api.remove_backups().await.map_err(status::of)?;
            return Ok(Response::new(SetupResponse::default()));
        };
        let destination = destination(message)?;
        api.check_first_setup().map_err(status::of)?;
        let backup = SwarmBackup::begin(&environment).await.map_err(Status::failed_precondition)?;
        let mut setup =
            backup.prove(&api, destination).await.map_err(Status::failed_precondition)?;
        setup.skips_tests = skips_tests;
        api.set_up_backups(&setup).await.map_err(status::of)?;
        Ok(Response::new(SetupResponse { image: setup.destination.image }))
    }

    async fn list_snapshots(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        let origin = transport::authorize::origin(&request)?;
        let name = &request.get_ref().service;
        // The name becomes part of a path. Every name of a service is also valid for a volume.
        if name.len() > NAME_BYTES_MAX
            || !(name.is_empty() || types::volume::is_valid_volume_name(name))
        {
            return Err(invalid(format!("{name:.100?} is not the name of a service")));
        }
        let environment = self.environment()?;
        let api = environment.control.started_api().await?;
        let state = api
            .confirmed_state()
            .await
            .ok_or_else(|| Status::unavailable("the managers have no quorum"))?;
        let caller = api.on_behalf_of(origin, "ListSnapshots");
        let is_visible = caller.snapshot_filter(name).map_err(status::of)?;
        let destination = state.backup_destination().ok_or_else(|| {
            Status::failed_precondition(
                "the swarm has no repository for backups: run `swarmctl backup setup`",
            )
        })?;
        let name = if name.is_empty() {
            types::backup::SWARM_REPOSITORY.to_owned()
        } else {
            Repository::name_of_service(name)
        };
        let restic = swarm::restic_of(&environment).map_err(Status::failed_precondition)?;
        match restic.snapshots(&repository(&destination, &name), Timestamp::now()).await {
            Ok(listing) => Ok(Response::new(ListSnapshotsResponse {
                snapshots: listing
                    .snapshots
                    .iter()
                    .filter(|snapshot| is_visible(snapshot))
                    .map(Into::into)
                    .collect(),
                // previous release: without this flag, its client puts the snapshots in another order.
                is_ranked: true,
            })),
            // The errors of restic name the address of the repository.
            Err(restic::Error::Missing(_)) if caller.confinement().is_some() => {
                Err(Status::not_found("found no backups under this name"))
            }
            Err(_) if caller.confinement().is_some() => Err(Status::failed_precondition(
                "failed to list the snapshots: an operator can read the cause with the same command",
            )),
            Err(error @ restic::Error::Missing(_)) => {
                Err(Status::not_found(format!("found no backups under this name: {error}")))
            }
            Err(error) => Err(Status::failed_precondition(error)),
        }
    }

    async fn fetch_swarm(
        &self,
        request: Request<FetchSwarmRequest>,
    ) -> Result<Response<Responses<FetchSwarmResponse>>, Status> {
        let FetchSwarmRequest { repository, snapshot, with_images } = request.into_inner();
        let destination =
            Repository { is_read_only: true, ..destination(repository.unwrap_or_default())? };
        let environment = self.environment()?;
        let backup = SwarmBackup::begin(&environment).await.map_err(Status::failed_precondition)?;
        backup.pin_image(&destination.image).await.map_err(Status::failed_precondition)?;
        let (fetched, rival) = backup
            .fetch(&destination, &snapshot.to_ascii_lowercase())
            .await
            .map_err(Status::failed_precondition)?;
        if with_images {
            fetched.load_images(&environment).await.map_err(Status::failed_precondition)?;
        }
        let file = fetched.read_file().map_err(Status::failed_precondition)?;
        let mut rival = rival.as_ref().map(Into::into);
        let chunks: Vec<_> = file
            .chunks(CHUNK_BYTES)
            .map(|chunk| Ok(FetchSwarmResponse { chunk: chunk.to_vec(), rival: rival.take() }))
            .collect();
        Ok(streamed(stream::iter(chunks)))
    }

    async fn report(
        &self,
        request: Request<ReportRequest>,
    ) -> Result<Response<ReportResponse>, Status> {
        let node = transport::authorize::node(&request)?.node_id;
        let ReportRequest { results, leases, tests, logs } = request.into_inner();
        let api = self
            .environment()?
            .control
            .current_api()
            .ok_or_else(|| Status::unavailable("this manager is starting"))?;
        let renewed = api
            .report_backups(node, &decoded(results)?, &decoded(leases)?)
            .await
            .map_err(status::of)?;
        api.report_logs(node, &decoded(logs)?).await.map_err(status::of)?;
        api.report_restore_tests(node, &decoded(tests)?).await.map_err(status::of)?;
        Ok(Response::new(ReportResponse {
            renewed: renewed.iter().map(ToString::to_string).collect(),
        }))
    }
}
