//! Calls about the images of this machine.

mod archives;
pub(crate) mod name;

use std::collections::BTreeSet;

use http::StatusCode;
use serde_json::json;
use types::image::Reference;
use worker_api::ErrorKind;
use worker_api::images::{HistoryEntry, ImageDetails, ImageId};

pub(crate) use self::archives::{load, save};
use crate::request::Request;
use crate::response::{Answer, empty, null_if_empty, ok};
use crate::wire::image::{self as wire, Summary};
use crate::{Error, parameters, registries};

pub(crate) async fn list(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    // Clients before API 1.25 send the filter `reference` as the parameter `filter`.
    for pattern in request.query.all("filter").filter(|text| !text.is_empty()) {
        filters.add("reference", pattern);
    }
    let machine = &request.api.machine;
    let images = machine.images.select(filters.checked(selection::image::KEYS)?).await?;
    let layer_sizes = request.query.flag("shared-size").then(|| machine.images.layer_sizes());
    let summaries = images.into_iter().map(|listed| {
        let shared_bytes = layer_sizes.as_ref().map(|sizes| sizes.shared(listed.image.id));
        Summary::new(listed, shared_bytes, request.version)
    });
    ok(&summaries.collect::<Vec<_>>())
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let (details, history) = details_and_history(&request).await?;
    // The comment of an image is that of its newest step, such as the message of a commit.
    let comment = history.last().map_or("", |entry| &entry.comment);
    let origin = request.api.machine.images.origin(details.id);
    ok(&request.shown(&wire::inspection(&details, comment, origin)))
}

pub(crate) async fn history(request: Request) -> Answer {
    let (details, mut history) = details_and_history(&request).await?;
    // A step has its command, and the values of the build's arguments.
    for entry in history.iter_mut().filter(|_| request.is_of_reader()) {
        types::task::HIDDEN.clone_into(&mut entry.created_by);
    }
    ok(&wire::history(&details, history))
}

async fn details_and_history(
    request: &Request,
) -> Result<(ImageDetails, Vec<HistoryEntry>), Error> {
    let key = request.key();
    let images = &request.api.machine.images;
    let failed = |cause| image_error(key, cause);
    let details = images.inspect(key.to_owned()).await.map_err(failed)?;
    let history = images.history(details.id.to_string()).await.map_err(failed)?;
    name::require_image_platform(&request.query, &details)?;
    Ok((details, history))
}

/// `POST /images/create`, which pulls `fromImage`, or imports the body if `fromSrc` is `-`.
pub(crate) async fn create(request: Request) -> Answer {
    name::require_own_platform(&request.query)?;
    match (request.query.get("fromImage"), request.query.get("fromSrc")) {
        ("", "") => Err(Error::invalid("fromImage or fromSrc is required")),
        ("", "-") => archives::import(request).await,
        ("", _) => Err(Error::field(
            "fromSrc",
            "not supported: the daemon downloads no archives; use `curl URL | docker import -`",
        )),
        _ => registries::pull(request).await,
    }
}

pub(crate) async fn tag(request: Request) -> Answer {
    let name = name::parse(request.query.get("repo"), request.query.get("tag"))?;
    let key = request.key();
    let images = &request.api.machine.images;
    images.tag(key.to_owned(), name).await.map_err(|cause| image_error(key, cause))?;
    Ok(empty(StatusCode::CREATED))
}

pub(crate) async fn remove(request: Request) -> Answer {
    parameters::reject_refused(&request)?;
    let key = request.key();
    let force = request.query.flag("force");
    let removed = request.api.machine.images.remove(key.to_owned(), force).await;
    ok(&wire::removals(&removed.map_err(|cause| image_error(key, cause))?))
}

pub(crate) async fn prune(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    // `dangling=false` is how clients request `prune --all`.
    let with_tagged = filters.take_flag("dangling")? == Some(false);
    let images = &request.api.machine.images;
    let selected = images.select(filters.checked(selection::prune::KEYS)?).await?;
    let selected_ids: BTreeSet<ImageId> = selected.iter().map(|listed| listed.image.id).collect();
    let (removed, bytes) = images.prune(with_tagged, move |id| selected_ids.contains(id)).await?;
    ok(&json!({"ImagesDeleted": null_if_empty(wire::removals(&removed)), "SpaceReclaimed": bytes}))
}

/// The error about an image, with the words that clients search for. Only removals conflict.
fn image_error(key: &str, cause: worker_api::Error) -> Error {
    match cause.kind {
        ErrorKind::NotFound => no_such_image(key),
        ErrorKind::Conflict => {
            Error::conflict(format!("conflict: unable to remove {key}: {cause}"))
        }
        _ => cause.into(),
    }
}

fn no_such_image(key: &str) -> Error {
    let reference = key.parse().map(Reference::with_default_tag);
    let shown = reference.map_or_else(|_| key.to_owned(), |reference| reference.to_string());
    Error::not_found(format!("No such image: {shown}"))
}
