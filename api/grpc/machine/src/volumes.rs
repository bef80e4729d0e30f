//! Service for the volumes of this node.

mod archives;
mod docker;
mod project;
mod saving;
mod trash;

use proto::daemon as wire;
use proto::daemon::volumes_server::Volumes as Rpc;
use proto::rpc::{Responses, Streaming};
use types::deployer::Confinement;
use types::volume::DriverConfig;
use types::volume_owner::Ownership;
use worker_api::volumes::{IfTrashIsFull, NewVolume, VolumeSummary, Volumes};

use self::archives::import;
use self::docker::{find_docker_project, import_from_docker};
use self::project::{compare_files, stage_files};
use self::saving::{advance_save, save};
use self::trash::{empty_trash, list_trash, restore_from_trash};
use crate::service::{Reply, service};
use crate::status;

/// Serves the volumes of this node.
pub struct VolumesService(pub Volumes);

service! {
    impl Rpc for VolumesService;
    messages {
        export(wire::ExportVolumeRequest) -> Responses<wire::ExportVolumeResponse>;
        import(Streaming<wire::ImportVolumeRequest>) -> wire::ImportVolumeResponse;
        import_from_docker(wire::ImportFromDockerRequest) -> wire::ImportVolumeResponse;
        find_docker_project(wire::FindDockerProjectRequest) -> wire::FindDockerProjectResponse;
        create(wire::CreateVolumeRequest) -> wire::CreateVolumeResponse;
        list(wire::ListVolumesRequest) -> wire::ListVolumesResponse;
        inspect(wire::InspectVolumeRequest) -> wire::InspectVolumeResponse;
        update(wire::UpdateVolumeRequest) -> wire::UpdateVolumeResponse;
        remove(wire::RemoveVolumeRequest) -> wire::RemoveVolumeResponse;
        prune(wire::PruneVolumesRequest) -> wire::PruneVolumesResponse;
        find_paths(wire::FindPathsRequest) -> wire::FindPathsResponse;
        advance_save(wire::AdvanceSaveRequest) -> wire::AdvanceSaveResponse;
        empty_trash(wire::EmptyTrashRequest) -> wire::EmptyTrashResponse;
    }
    requests with metadata {
        save(wire::SaveVolumesRequest) -> wire::SaveVolumesResponse;
        compare_files(Streaming<wire::ProjectFilesRequest>) -> wire::CompareFilesResponse;
        stage_files(Streaming<wire::ProjectFilesRequest>) -> wire::StageFilesResponse;
        remove_of_stack(wire::RemoveStackVolumesRequest) -> wire::RemoveStackVolumesResponse;
        list_trash(wire::ListTrashRequest) -> wire::ListTrashResponse;
        restore_from_trash(wire::RestoreFromTrashRequest) -> wire::RestoreFromTrashResponse;
    }
}

async fn export(
    api: &Volumes,
    request: wire::ExportVolumeRequest,
) -> Reply<Responses<wire::ExportVolumeResponse>> {
    // An unknown volume fails the request itself, before any response.
    api.get(request.name.clone()).await.map_err(|error| match error.kind {
        worker_api::ErrorKind::NotFound => proto::Reason::NoVolume.attach(status::of(error)),
        _ => status::of(error),
    })?;
    Ok(archives::export(api.clone(), request))
}

async fn create(
    api: &Volumes,
    request: wire::CreateVolumeRequest,
) -> Reply<wire::CreateVolumeResponse> {
    let new_volume = NewVolume {
        name: request.name,
        driver: DriverConfig { name: request.driver, options: request.options },
        labels: request.labels,
    };
    let volume = Some(volume_message(api.create(new_volume).await.map_err(status::of)?));
    Ok(wire::CreateVolumeResponse { volume })
}

async fn list(
    api: &Volumes,
    request: wire::ListVolumesRequest,
) -> Reply<wire::ListVolumesResponse> {
    let volumes = api
        .list(request.with_sizes)
        .await
        .into_iter()
        .map(|(summary, size_bytes)| wire::Volume { size_bytes, ..volume_message(summary) })
        .collect();
    let backup_copy_bytes = if request.with_sizes { api.backup_copy_sizes().await } else { vec![] };
    let trash_bytes = if request.with_sizes { api.trash_sizes().await } else { vec![] };
    Ok(wire::ListVolumesResponse { volumes, backup_copy_bytes, trash_bytes })
}

async fn find_paths(
    api: &Volumes,
    request: wire::FindPathsRequest,
) -> Reply<wire::FindPathsResponse> {
    if let Some(path) = request.paths.iter().find(|path| !path.starts_with('/')) {
        return Err(tonic::Status::invalid_argument(format!("{path:.70?} is no absolute path")));
    }
    let result = api.find_paths(request.paths).await;
    let found = result.map_err(|error| tonic::Status::failed_precondition(error.to_string()))?;
    Ok(wire::FindPathsResponse { found: Some((&found).into()) })
}

async fn inspect(
    api: &Volumes,
    request: wire::InspectVolumeRequest,
) -> Reply<wire::InspectVolumeResponse> {
    let volume = Some(volume_message(api.get(request.name).await.map_err(status::of)?));
    Ok(wire::InspectVolumeResponse { volume })
}

async fn update(
    api: &Volumes,
    request: wire::UpdateVolumeRequest,
) -> Reply<wire::UpdateVolumeResponse> {
    let updated = api
        .update_labels(request.name, request.removed_labels, request.added_labels)
        .await
        .map_err(status::of)?;
    let volume = Some(volume_message(updated));
    Ok(wire::UpdateVolumeResponse { volume })
}

async fn remove(
    api: &Volumes,
    request: wire::RemoveVolumeRequest,
) -> Reply<wire::RemoveVolumeResponse> {
    if request.name.starts_with('/') {
        api.abandon_path(request.name).await.map_err(status::of)?;
        return Ok(wire::RemoveVolumeResponse::default());
    }
    let if_full = if request.force { IfTrashIsFull::Delete } else { IfTrashIsFull::Refuse };
    let removed = api.remove(&request.name, if_full).await.map_err(status::of)?;
    let warnings = Vec::from_iter(removed.warning());
    Ok(wire::RemoveVolumeResponse { warnings, disposal: Some(removed.disposal.into()) })
}

async fn remove_of_stack(
    api: &Volumes,
    request: tonic::Request<wire::RemoveStackVolumesRequest>,
) -> Reply<wire::RemoveStackVolumesResponse> {
    let deployer = request.extensions().get::<Confinement>();
    let mut response = wire::RemoveStackVolumesResponse::default();
    for result in api.remove_of_stack(&request.get_ref().stack, deployer).await {
        match result {
            Ok(volume) => {
                response.disposals.insert(volume.name.clone(), volume.disposal.into());
                response.removed.push(volume.name);
            }
            Err(error) => response.errors.push(error.to_string()),
        }
    }
    Ok(response)
}

async fn prune(
    api: &Volumes,
    request: wire::PruneVolumesRequest,
) -> Reply<wire::PruneVolumesResponse> {
    let (volumes, reclaimed_bytes) = api.prune(request.names).await.map_err(status::of)?;
    let removed = volumes.iter().map(|volume| volume.name.clone()).collect();
    let disposals =
        volumes.into_iter().map(|volume| (volume.name, volume.disposal.into())).collect();
    Ok(wire::PruneVolumesResponse { removed, reclaimed_bytes, disposals })
}

fn volume_message(summary: VolumeSummary) -> wire::Volume {
    let VolumeSummary { volume, mountpoint, tasks } = summary;
    wire::Volume {
        owners: volume.ownership().owners().iter().map(Into::into).collect(),
        has_unknown_owners: *volume.ownership() == Ownership::Unknown,
        has_former_owners: *volume.ownership() == Ownership::Former,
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
