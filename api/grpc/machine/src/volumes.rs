//! Service for the volumes of this node.

mod archives;

use proto::daemon::volumes_server::Volumes as Rpc;
use proto::daemon::{
    CreateVolumeRequest, CreateVolumeResponse, ExportVolumeRequest, ExportVolumeResponse,
    ImportVolumeRequest, ImportVolumeResponse, InspectVolumeRequest, InspectVolumeResponse,
    ListVolumesRequest, ListVolumesResponse, PruneVolumesRequest, PruneVolumesResponse,
    RemoveVolumeRequest, RemoveVolumeResponse, UpdateVolumeRequest, UpdateVolumeResponse, Volume,
};
use proto::rpc::{Responses, Streaming};
use tonic::{Request, Response, Status};
use types::volume::DriverConfig;
use worker_api::volumes::{NewVolume, VolumeSummary, Volumes};

use crate::status;

/// Serves the volumes of this node.
pub struct VolumesService(pub Volumes);

#[boxed::future]
impl Rpc for VolumesService {
    async fn export(
        &self,
        request: Request<ExportVolumeRequest>,
    ) -> Result<Response<Responses<ExportVolumeResponse>>, Status> {
        let request = request.into_inner();
        self.0.get(request.name.clone()).await.map_err(status::of)?;
        Ok(Response::new(archives::export(self.0.clone(), request)))
    }

    async fn import(
        &self,
        request: Request<Streaming<ImportVolumeRequest>>,
    ) -> Result<Response<ImportVolumeResponse>, Status> {
        archives::import(&self.0, request.into_inner()).await?;
        Ok(Response::new(ImportVolumeResponse {}))
    }

    async fn create(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        let new = NewVolume {
            name: request.name,
            driver: DriverConfig { name: request.driver, options: request.options },
            labels: request.labels,
        };
        let volume = Some(message(self.0.create(new).await.map_err(status::of)?));
        Ok(Response::new(CreateVolumeResponse { volume }))
    }

    async fn list(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let volumes = self
            .0
            .list(request.get_ref().with_sizes)
            .await
            .into_iter()
            .map(|(summary, size_bytes)| Volume { size_bytes, ..message(summary) })
            .collect();
        Ok(Response::new(ListVolumesResponse { volumes }))
    }

    async fn inspect(
        &self,
        request: Request<InspectVolumeRequest>,
    ) -> Result<Response<InspectVolumeResponse>, Status> {
        let found = self.0.get(request.into_inner().name).await;
        let volume = Some(message(found.map_err(status::of)?));
        Ok(Response::new(InspectVolumeResponse { volume }))
    }

    async fn update(
        &self,
        request: Request<UpdateVolumeRequest>,
    ) -> Result<Response<UpdateVolumeResponse>, Status> {
        let request = request.into_inner();
        let updated = self
            .0
            .update_labels(request.name, request.removed_labels, request.added_labels)
            .await
            .map_err(status::of)?;
        let volume = Some(message(updated));
        Ok(Response::new(UpdateVolumeResponse { volume }))
    }

    async fn remove(
        &self,
        request: Request<RemoveVolumeRequest>,
    ) -> Result<Response<RemoveVolumeResponse>, Status> {
        let removed = self.0.remove(&request.into_inner().name).await;
        removed.map_err(status::of)?;
        Ok(Response::new(RemoveVolumeResponse {}))
    }

    async fn prune(
        &self,
        request: Request<PruneVolumesRequest>,
    ) -> Result<Response<PruneVolumesResponse>, Status> {
        let pruned = self.0.prune(request.into_inner().names).await;
        let (removed, reclaimed_bytes) = pruned.map_err(status::of)?;
        let response = PruneVolumesResponse { removed, reclaimed_bytes };
        Ok(Response::new(response))
    }
}

fn message(summary: VolumeSummary) -> Volume {
    let VolumeSummary { volume, mountpoint, tasks } = summary;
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
