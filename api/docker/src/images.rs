//! Calls about the images of this machine.

mod archives;
mod filter;
pub(crate) mod name;

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use serde_json::json;
use tonic::{Code, Status};
use types::image::Reference;
use worker::image::{Digest, ImageId, ImageStore};

pub(crate) use self::archives::{load, save};
use crate::request::Request;
use crate::response::{Answer, empty, ok};
use crate::wire::image::{self as wire, Summary};
use crate::{Error, parameters, registries};

pub(crate) async fn list(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    let mut patterns = filters.take("reference");
    // Clients before 1.25 have a parameter for it.
    let older = request.query.all("filter").filter(|text| !text.is_empty());
    patterns.extend(older.map(str::to_owned));
    let known = ["before", "dangling", "label", "label!", "since", "until"];
    let mut images = filter::selected(&request.api.images, &filters, &known).await?;
    filter::retain_names(&mut images, &patterns)?;
    let sizes = match request.query.flag("shared-size") {
        true => Some(Sizes::of(request.api.images.store())),
        false => None,
    };
    let images = images.into_iter().map(|listed| {
        let shared = sizes.as_ref().map(|sizes| sizes.shared(listed.image.id));
        Summary::new(listed, shared, request.version)
    });
    ok(&images.collect::<Vec<_>>())
}

/// The sizes of the files of layers.
pub(crate) struct Sizes {
    images: BTreeMap<ImageId, BTreeMap<Digest, u64>>,
    /// Bytes and number of images.
    layers: BTreeMap<Digest, (u64, usize)>,
}

impl Sizes {
    pub(crate) fn of(store: &ImageStore) -> Self {
        let (images, mut layers) = (store.layer_sizes(), BTreeMap::new());
        for (layer, bytes) in images.values().flatten() {
            layers.entry(*layer).or_insert((*bytes, 0)).1 += 1;
        }
        Self { images, layers }
    }

    /// Bytes of all layers.
    pub(crate) fn total(&self) -> u64 {
        self.layers.values().map(|(bytes, _)| bytes).sum()
    }

    /// Bytes of an image that others have too.
    pub(crate) fn shared(&self, image: ImageId) -> u64 {
        let layers = self.images.get(&image).into_iter().flatten();
        let shared = layers.filter(|(layer, _)| self.layers[layer].1 > 1);
        shared.map(|(_, bytes)| bytes).sum()
    }
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let (details, history) = described(&request).await?;
    let comment = history.last().map_or("", |entry| &entry.comment);
    ok(&wire::details(&details, comment))
}

pub(crate) async fn history(request: Request) -> Answer {
    let (details, history) = described(&request).await?;
    ok(&wire::history(&details, history))
}

async fn described(
    request: &Request,
) -> Result<
    (
        worker::image::ImageDetails,
        Vec<worker::image::HistoryEntry>,
    ),
    Error,
> {
    let key = request.key().to_owned();
    let found = request.api.images.with_store(move |store| {
        let details = store.inspect(&key)?;
        let history = store.history(&details.id.to_string())?;
        Ok((details, history))
    });
    let (details, history) = found.await.map_err(|it| error(request.key(), it))?;
    name::require_platform(&request.query, &details)?;
    Ok((details, history))
}

/// `POST /images/create`, which pulls or imports.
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
    let (key, images) = (request.key().to_owned(), &request.api.images);
    let tagged = images.with_store(move |store| store.tag(&key, name)).await;
    tagged.map_err(|status| error(request.key(), status))?;
    Ok(empty(StatusCode::CREATED))
}

pub(crate) async fn remove(request: Request) -> Answer {
    parameters::check(&request)?;
    let (key, force) = (request.key(), request.query.flag("force"));
    let removed = request.api.images.remove(key.to_owned(), force).await;
    ok(&wire::removals(&removed.map_err(|it| error(key, it))?))
}

pub(crate) async fn prune(request: Request) -> Answer {
    let mut filters = request.query.filters()?;
    let all = filters.take_flag("dangling")? == Some(false);
    let images = &request.api.images;
    let selected = filter::selected(images, &filters, &["label", "label!", "until"]).await?;
    let selected: BTreeSet<ImageId> = selected.iter().map(|it| it.image.id).collect();
    let (removed, bytes) = images.prune(all, move |id| selected.contains(id)).await?;
    let removed = Some(wire::removals(&removed)).filter(|removed| !removed.is_empty());
    ok(&json!({"ImagesDeleted": removed, "SpaceReclaimed": bytes}))
}

/// The error about an image, with the words that clients search for.
fn error(key: &str, status: Status) -> Error {
    match status.code() {
        Code::NotFound => unknown(key),
        Code::FailedPrecondition => Error::conflict(format!(
            "conflict: unable to remove {key}: {}",
            status.message()
        )),
        _ => status.into(),
    }
}

fn unknown(key: &str) -> Error {
    let name = key.parse().map(Reference::with_default_tag);
    let name = name.map_or_else(|_| key.to_owned(), |name| name.to_string());
    Error::not_found(format!("No such image: {name}"))
}
