//! Volume service on the local socket.

use background::blocking;
use failure::chain;
use proto::daemon::volumes_server::Volumes;
use proto::daemon::{
    CreateVolumeRequest, CreateVolumeResponse, InspectVolumeRequest, InspectVolumeResponse,
    ListVolumesRequest, ListVolumesResponse, PruneVolumesRequest, PruneVolumesResponse,
    RemoveVolumeRequest, RemoveVolumeResponse, UpdateVolumeRequest, UpdateVolumeResponse, Volume,
};
use tonic::{Request, Response, Status};
use types::volume::DriverConfig;
use volume::{Error, NewVolume, VolumeStore, VolumeSummary};

/// Serves the volumes of this node.
pub struct VolumesService(VolumeStore);

#[boxed::future]
impl Volumes for VolumesService {
    async fn create(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        let new = NewVolume {
            name: request.name,
            driver: DriverConfig {
                name: request.driver,
                options: request.options,
            },
            labels: request.labels,
        };
        let created = self.0.create(new).await.map_err(|error| status(&error))?;
        let volume = Some(self.get(created.name).await?);
        Ok(Response::new(CreateVolumeResponse { volume }))
    }

    async fn list(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let (store, with_sizes) = (self.0.clone(), request.into_inner().with_sizes);
        let volumes = blocking(move || {
            let volumes = store.list().into_iter().map(|summary| Volume {
                size_bytes: with_sizes.then(|| store.size(&summary.volume)).flatten(),
                ..message(summary)
            });
            volumes.collect()
        });
        let volumes = volumes.await;
        Ok(Response::new(ListVolumesResponse { volumes }))
    }

    async fn inspect(
        &self,
        request: Request<InspectVolumeRequest>,
    ) -> Result<Response<InspectVolumeResponse>, Status> {
        let volume = Some(self.get(request.into_inner().name).await?);
        Ok(Response::new(InspectVolumeResponse { volume }))
    }

    async fn update(
        &self,
        request: Request<UpdateVolumeRequest>,
    ) -> Result<Response<UpdateVolumeResponse>, Status> {
        let (store, request) = (self.0.clone(), request.into_inner());
        let updated = blocking(move || {
            store.update_labels(&request.name, &request.removed_labels, request.added_labels)
        });
        let updated = updated.await.map_err(|error| status(&error))?;
        let volume = Some(message(updated));
        Ok(Response::new(UpdateVolumeResponse { volume }))
    }

    async fn remove(
        &self,
        request: Request<RemoveVolumeRequest>,
    ) -> Result<Response<RemoveVolumeResponse>, Status> {
        let removed = self.0.remove(&request.into_inner().name).await;
        removed.map_err(|error| status(&error))?;
        Ok(Response::new(RemoveVolumeResponse {}))
    }

    async fn prune(
        &self,
        request: Request<PruneVolumesRequest>,
    ) -> Result<Response<PruneVolumesResponse>, Status> {
        let pruned = self.0.prune(request.into_inner().names).await;
        let (removed, reclaimed_bytes) = pruned.map_err(|error| status(&error))?;
        let response = PruneVolumesResponse {
            removed,
            reclaimed_bytes,
        };
        Ok(Response::new(response))
    }
}

impl VolumesService {
    #[must_use]
    pub fn new(store: VolumeStore) -> Self {
        Self(store)
    }

    async fn get(&self, name: String) -> Result<Volume, Status> {
        let store = self.0.clone();
        let found = blocking(move || store.get(&name)).await;
        found.map(message).map_err(|error| status(&error))
    }
}

fn message(summary: VolumeSummary) -> Volume {
    let VolumeSummary {
        volume,
        mountpoint,
        tasks,
    } = summary;
    Volume {
        name: volume.name,
        driver: volume.driver,
        options: volume.options,
        labels: volume.labels,
        created_at: volume.created_at,
        mountpoint: mountpoint.map_or_else(String::new, |path| path.display().to_string()),
        is_shared: volume.is_shared,
        tasks,
        size_bytes: None,
    }
}

/// Maps an error to a gRPC code.
fn status(error: &Error) -> Status {
    let text = chain(error);
    match error {
        Error::InvalidName(_) | Error::InvalidDriver { .. } => Status::invalid_argument(text),
        Error::Unknown(_) => Status::not_found(text),
        Error::Exists { .. } => Status::already_exists(text),
        Error::InUse { .. } | Error::Busy { .. } => Status::failed_precondition(text),
        Error::Plugin { .. } => Status::unknown(text),
        Error::File(_) | Error::Newer(_) => Status::internal(text),
    }
}
