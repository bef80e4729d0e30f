//! Calls about the volumes of this machine.

use background::blocking;
use http::StatusCode;
use serde_json::json;
use types::volume::ANONYMOUS_LABEL;
use worker::volume::{self, VolumeSummary};

use crate::Error;
use crate::filters::Filters;
use crate::refused::{self, Refused};
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok};
use crate::version::Version;
use crate::wire::volume::{Create, Volume, described, requested};

pub(crate) const NO_CLUSTER_VOLUMES: &str = "there are no cluster volumes: use a volume driver";
pub(crate) const REFUSED: &[Refused] = &[("ClusterVolumeSpec", NO_CLUSTER_VOLUMES)];

pub(crate) async fn list(request: Request) -> Answer {
    let known = ["dangling", "driver", "label", "name"];
    let volumes = selected(&request, &request.query.filters()?, &known).await?;
    let volumes: Vec<Volume> = volumes.into_iter().map(described).collect();
    ok(&json!({"Volumes": volumes, "Warnings": null}))
}

/// The volumes that match filters with the `known` keys.
async fn selected(
    request: &Request,
    filters: &Filters,
    known: &[&str],
) -> Result<Vec<VolumeSummary>, Error> {
    let filters = filters.checked(known)?;
    let store = request.api.volumes.clone();
    let mut volumes = blocking(move || store.list()).await;
    volumes.retain(|VolumeSummary { volume, tasks, .. }| {
        filters.flag("dangling", tasks.is_empty())
            && filters.any("driver", |value| volume.driver == value)
            && filters.any("name", |value| volume.name.contains(value))
            && filters.labels("label", &volume.labels)
            && filters.no_labels("label!", &volume.labels)
    });
    Ok(volumes)
}

async fn get(request: &Request, name: String) -> Result<Volume, Error> {
    let store = request.api.volumes.clone();
    let found = blocking(move || store.get(&name)).await;
    found.map(described).map_err(error)
}

pub(crate) async fn inspect(request: Request) -> Answer {
    ok(&get(&request, request.key().to_owned()).await?)
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let new: Create = refused::decode(request.object().await?, REFUSED)?;
    let created = request.api.volumes.create(requested(new)).await;
    let volume = get(&request, created.map_err(error)?.name).await?;
    Ok(json_response(StatusCode::CREATED, &volume))
}

pub(crate) async fn remove(request: Request) -> Answer {
    match request.api.volumes.remove(request.key()).await {
        Err(volume::Error::Unknown(_)) if request.query.flag("force") => {}
        removed => removed.map_err(error)?,
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(crate) async fn prune(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    let all = filters.take_flag("all")?;
    let all = all.unwrap_or(request.version < Version(42));
    let volumes = selected(&request, &filters, &["label", "label!"]).await?;
    let unused = volumes.into_iter().filter(|it| {
        it.tasks.is_empty() && (all || it.volume.labels.contains_key(ANONYMOUS_LABEL))
    });
    let names = unused.map(|it| it.volume.name).collect();
    let (removed, bytes) = request.api.volumes.prune(names).await.map_err(error)?;
    let removed = (!removed.is_empty()).then_some(removed);
    ok(&json!({"VolumesDeleted": removed, "SpaceReclaimed": bytes}))
}

/// The error with Docker's status code, and its text where clients know it.
fn error(error: volume::Error) -> Error {
    use volume::Error as Cause;
    let text = failure::chain(&error);
    match error {
        Cause::Unknown(name) => Error::not_found(format!("get {name}: no such volume")),
        Cause::InUse { volume, user, .. } => {
            Error::conflict(format!("remove {volume}: volume is in use - [{user}]"))
        }
        Cause::InvalidName(_) | Cause::InvalidDriver { .. } => Error::invalid(text),
        Cause::Exists { .. } | Cause::Busy { .. } => Error::conflict(text),
        Cause::Plugin { .. } | Cause::File(_) | Cause::Newer(_) => Error::internal(text),
    }
}
