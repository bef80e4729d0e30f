//! Calls about the disk space of this machine.

use serde_json::json;
use types::Timestamp;
use worker_api::builds::KeptCache;

use crate::api::Parts;
use crate::buildkit::options::number;
use crate::containers::list::summaries;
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
    let requested_types: Vec<&str> = request.query.all("type").collect();
    if let Some(other) = requested_types.iter().find(|kind| !TYPES.contains(kind)) {
        let problem = format!("{other:?} is not one of {}", TYPES.join(", "));
        return Err(Error::field("type", problem));
    }
    let is_wanted = |kind| requested_types.is_empty() || requested_types.contains(&kind);
    let machine = &request.api.machine;
    let with_sizes = true;
    let mut usage = json!({
        "LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null,
    });
    if is_wanted("image") {
        let images = machine.images.list().await?.images.into_iter();
        let sizes = machine.images.layer_sizes();
        let images = images.map(|listed| {
            let shared = sizes.shared(listed.image.id);
            json!(Summary::new(listed, Some(shared), request.version))
        });
        usage["Images"] = images.collect();
        usage["LayersSize"] = sizes.total().into();
    }
    if is_wanted("container") {
        let with_stopped = true;
        let all = selection::container::Selection::new(&[], with_stopped, None)?;
        usage["Containers"] = json!(summaries(&request.api, &all, with_sizes).await?);
    }
    if is_wanted("volume") {
        let volumes = machine.volumes.list(with_sizes).await.into_iter();
        usage["Volumes"] =
            volumes.map(|(summary, size)| json!(with_usage(summary, size))).collect();
    }
    if is_wanted("build-cache") {
        let cache = machine.builds.usage().await;
        let record = json!({
            "ID": CACHE_ID, "Type": "regular", "Description": CACHE_DESCRIPTION, "InUse": false,
            "Shared": false, "Size": cache.bytes, "CreatedAt": Timestamp::now(), "LastUsedAt": null,
            "UsageCount": 0,
        });
        usage["BuildCache"] = if cache.entries > 0 { json!([record]) } else { json!([]) };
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
        used_since: selection::prune::until(times.iter().map(String::as_str), Timestamp::now())?,
        bytes: None,
    };
    // `docker system prune` sends the same filters for all kinds of objects. The cache has no
    // labels, so `label` selects nothing, and `label!` excludes nothing.
    let selects_none = !filters.take("label").is_empty();
    filters.take("label!");
    if !filters.as_slice().is_empty() {
        return Err(Error::field("filters", crate::refused::ONLY_AGE_AND_SIZE));
    }
    // The largest of these sizes is kept. Zero means that a parameter is not set.
    for name in ["keep-storage", "reserved-space", "max-used-space"] {
        for text in request.query.all(name).filter(|text| !text.is_empty()) {
            let bytes: u64 = number(text).map_err(|error| Error::field(name, error))?;
            kept.bytes = kept.bytes.max((bytes > 0).then_some(bytes));
        }
    }
    let bytes = if selects_none { 0 } else { prune_cache(&request.api, kept).await? };
    ok(&json!({"CachesDeleted": (bytes > 0).then_some([CACHE_ID]), "SpaceReclaimed": bytes}))
}

/// Returns the number of bytes that became free.
pub(crate) async fn prune_cache(api: &Parts, kept: KeptCache) -> Result<u64, Error> {
    Ok(api.machine.builds.prune(kept).await?)
}
