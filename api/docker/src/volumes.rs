//! Calls about the volumes of this machine.

use http::StatusCode;
use serde_json::json;
use worker_api::ErrorKind;
use worker_api::volumes::IfTrashIsFull;

use crate::Error;
use crate::refused::{self, NO_CLUSTER_VOLUMES, Refused};
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok};
use crate::version::Version;
use crate::wire::volume::{Create, new_volume, to_wire};

/// The fields that a request to create a volume must not set, with the reason.
pub(crate) const REFUSED: &[Refused] = &[("ClusterVolumeSpec", NO_CLUSTER_VOLUMES)];

pub(crate) async fn list(request: Request) -> Answer {
    let requested_filters = request.query.filters()?;
    let filters = requested_filters.checked(selection::volume::KEYS)?;
    let selected = request.api.machine.volumes.select(&filters).await.into_iter();
    let volumes = Vec::from_iter(selected.map(|volume| request.shown(&to_wire(volume))));
    ok(&json!({"Volumes": volumes, "Warnings": null}))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let name = request.key();
    let found = request.api.machine.volumes.get(name.to_owned()).await;
    ok(&request.shown(&to_wire(found.map_err(|cause| docker_error(name, cause))?)))
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let requested: Create = refused::reject_or_decode(request.object().await?, REFUSED)?;
    let created = request.api.machine.volumes.create(new_volume(requested)).await?;
    Ok(json_response(StatusCode::CREATED, &to_wire(created)))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let name = request.key();
    crate::compose::check_removal(&request, name)?;
    let is_forced = request.query.flag("force");
    let if_full = if is_forced { IfTrashIsFull::Delete } else { IfTrashIsFull::Refuse };
    match request.api.machine.volumes.remove(name, if_full).await {
        // With `force`, a missing volume is no error.
        Err(cause) if cause.kind == ErrorKind::NotFound && is_forced => {}
        Err(cause) => return Err(docker_error(name, cause)),
        // Docker's answer has no body that could carry the warning.
        Ok(removed) => {
            if let Some(warning) = removed.warning() {
                tracing::warn!("{warning}");
            }
        }
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(crate) async fn prune(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    // Before API 1.42, a prune also removes named volumes by default.
    let with_named = filters.take_flag("all")?.unwrap_or(request.version < Version(42));
    let filters = filters.checked(selection::volume::PRUNE_KEYS)?;
    let volumes = &request.api.machine.volumes;
    let unused = volumes.unused(with_named, &filters).await;
    let (removed, bytes) = volumes.prune(unused).await?;
    let names: Vec<String> = removed.into_iter().map(|volume| volume.name).collect();
    ok(&json!({"VolumesDeleted": names, "SpaceReclaimed": bytes}))
}

/// The error about a volume, with Docker's text where clients know it.
fn docker_error(name: &str, cause: worker_api::Error) -> Error {
    match &cause.kind {
        ErrorKind::NotFound => Error::not_found(format!("get {name}: no such volume")),
        ErrorKind::VolumeInUse { user: container } => {
            Error::conflict(format!("remove {name}: volume is in use - [{container}]"))
        }
        _ => cause.into(),
    }
}
