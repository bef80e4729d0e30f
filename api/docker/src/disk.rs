//! Calls about the disk space of this machine.

use background::blocking;
use serde_json::{Value, json};
use types::Timestamp;
use worker::builder::KeptCache;

use crate::api::Parts;
use crate::buildkit::options::number;
use crate::containers::list::summaries;
use crate::filters::points;
use crate::images::Sizes;
use crate::request::Request;
use crate::response::{Answer, ok};
use crate::wire::image::Summary;
use crate::wire::volume::with_usage;
use crate::{Error, parameters};

/// Clients see the cache of builds as one record.
pub(crate) const CACHE_ID: &str = "cache";
pub(crate) const CACHE_DESCRIPTION: &str = "steps, cache mounts and contexts";

const TYPES: [&str; 4] = ["container", "image", "volume", "build-cache"];

/// `GET /system/df`
pub(crate) async fn usage(request: Request) -> Answer {
    let given: Vec<&str> = request.query.all("type").collect();
    if let Some(other) = given.iter().find(|kind| !TYPES.contains(kind)) {
        let problem = format!("{other:?} is not one of {}", TYPES.join(", "));
        return Err(Error::field("type", problem));
    }
    let is_wanted = |kind| given.is_empty() || given.contains(&kind);
    let mut usage = json!({
        "LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null,
    });
    if is_wanted("image") {
        let images = request.api.images.list().await?.images.into_iter();
        let sizes = Sizes::of(request.api.images.store());
        let images = images.map(|listed| {
            let shared = sizes.shared(listed.image.id);
            json!(Summary::new(listed, Some(shared), request.version))
        });
        usage["Images"] = images.collect();
        usage["LayersSize"] = sizes.total().into();
    }
    if is_wanted("container") {
        let all = container_list::Selection::new(&[], true, None)?;
        usage["Containers"] = json!(summaries(&request.api, &all, true, false).await?);
    }
    if is_wanted("volume") {
        let store = request.api.volumes.clone();
        let volumes = blocking(move || {
            let volumes = store.list().into_iter().map(|summary| {
                let size = store.size(&summary.volume);
                json!(with_usage(summary, size))
            });
            volumes.collect::<Value>()
        });
        usage["Volumes"] = volumes.await;
    }
    if let Some(builder) = request
        .api
        .engine
        .builder
        .clone()
        .filter(|_| is_wanted("build-cache"))
    {
        let cache = blocking(move || builder.usage()).await;
        let record = json!({
            "ID": CACHE_ID, "Type": "regular", "Description": CACHE_DESCRIPTION, "InUse": false, "Shared": false,
            "Size": cache.bytes, "CreatedAt": Timestamp::now(), "LastUsedAt": null, "UsageCount": 0,
        });
        usage["BuildCache"] = (cache.entries > 0).then_some(record).into_iter().collect();
        usage["BuilderSize"] = cache.bytes.into();
    }
    ok(&usage)
}

/// `POST /build/prune`
pub(crate) async fn prune_builds(request: Request) -> Answer {
    parameters::check(&request)?;
    let mut filters = request.query.filters()?;
    let times = [filters.take("until"), filters.take("unused-for")].concat();
    let mut kept = KeptCache {
        used_since: points(&times, Timestamp::now())?.into_iter().min(),
        bytes: None,
    };
    // `docker system prune` sends the filters of all objects. No part of the cache has labels.
    let selects_none = !filters.take("label").is_empty();
    filters.take("label!");
    if !filters.as_slice().is_empty() {
        return Err(Error::field("filters", crate::refused::ONLY_AGE_AND_SIZE));
    }
    for name in ["keep-storage", "reserved-space", "max-used-space"] {
        for text in request.query.all(name).filter(|it| !it.is_empty()) {
            let bytes: u64 = number(text).map_err(|it| Error::field(name, it))?;
            kept.bytes = kept.bytes.max((bytes > 0).then_some(bytes));
        }
    }
    let bytes = match selects_none {
        true => 0,
        false => prune_cache(&request.api, kept).await?,
    };
    ok(&json!({"CachesDeleted": (bytes > 0).then_some([CACHE_ID]), "SpaceReclaimed": bytes}))
}

/// Returns the number of bytes that became free.
pub(crate) async fn prune_cache(api: &Parts, kept: KeptCache) -> Result<u64, Error> {
    let builder = api.builder().map_err(Error::unsupported)?.clone();
    let pruned = blocking(move || builder.prune_except(kept)).await;
    pruned.map_err(|error| Error::internal(failure::chain(&error)))
}
