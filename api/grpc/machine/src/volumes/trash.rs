//! The RPCs for the trash of this node.

use proto::daemon as wire;
use types::deployer::Confinement;
use worker_api::ErrorKind;
use worker_api::volumes::Volumes;

use crate::service::Reply;
use crate::status;

pub(super) async fn list_trash(
    api: &Volumes,
    request: tonic::Request<wire::ListTrashRequest>,
) -> Reply<wire::ListTrashResponse> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    if request.get_ref().without_sizes {
        return Ok(api.list_unmeasured_trash(deployer).await.into());
    }
    Ok(api.list_trash(deployer).await.map_err(status::of)?.into())
}

pub(super) async fn restore_from_trash(
    api: &Volumes,
    request: tonic::Request<wire::RestoreFromTrashRequest>,
) -> Reply<wire::RestoreFromTrashResponse> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    let request = request.into_inner();
    let mode = request.restore_mode().map_err(status::invalid_request)?;
    let restored = api.restore(request.id, mode, request.name, deployer).await;
    let to_status = |error: worker_api::Error| match error.kind {
        ErrorKind::VolumeInUse { .. } => proto::Reason::VolumeInUse.attach(status::of(error)),
        _ => status::of(error),
    };
    Ok(restored.map_err(to_status)?.into())
}

pub(super) async fn empty_trash(
    api: &Volumes,
    request: wire::EmptyTrashRequest,
) -> Reply<wire::EmptyTrashResponse> {
    let deleted = api.empty_trash(request.ids).await.map_err(status::of)?;
    Ok(wire::EmptyTrashResponse { deleted })
}
