//! Calls about the disk space of this machine.

use serde::Serialize;
use serde_json::{Value, json};
use types::Timestamp;
use worker_api::builds::KeptCache;

use crate::buildkit::options::parse_number;
use crate::containers::list::summaries;
use crate::request::Request;
use crate::response::{Answer, ok};
use crate::version::Version;
use crate::wire::image::Summary;
use crate::wire::volume::with_usage;
use crate::{Error, parameters};

// Clients see the cache of builds as one record, with this ID and description.
pub(crate) const CACHE_ID: &str = "cache";
pub(crate) const CACHE_DESCRIPTION: &str = "steps, cache mounts and contexts";

/// The values of the parameter `type`, which selects parts of the answer.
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
    let mut usage = json!({
        "LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null,
    });
    if is_wanted("image") {
        let images = machine.images.list().await?.images;
        let sizes = machine.images.layer_sizes();
        let image_summaries = images.into_iter().map(|listed| {
            let shared = sizes.shared(listed.image.id);
            json!(Summary::new(listed, Some(shared), request.version))
        });
        usage["Images"] = image_summaries.collect();
        usage["LayersSize"] = sizes.total().into();
    }
    let with_sizes = true;
    if is_wanted("container") {
        let with_stopped = true;
        let unfiltered = selection::container::Selection::new(&[], with_stopped, None)?;
        usage["Containers"] = json!(summaries(&request.api, &unfiltered, with_sizes).await?);
    }
    if is_wanted("volume") {
        let volumes = machine.volumes.list(with_sizes).await;
        let described = volumes.into_iter().map(|(summary, size)| json!(with_usage(summary, size)));
        usage["Volumes"] = described.collect();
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
    if request.version >= Version(52) {
        add_totals(&mut usage, request.query.flag("verbose"));
    }
    ok(&usage)
}

/// The sums of one kind of object, which clients before API 1.52 compute from the lists.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Totals {
    total_count: usize,
    active_count: usize,
    total_size: u64,
    reclaimable: u64,
}

/// The space of one object. Only its own bytes count, and an unknown size is 0.
struct Space {
    bytes: u64,
    is_active: bool,
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Adds the sums to each list of the answer. As in Docker, a verbose answer has the lists there.
fn add_totals(usage: &mut Value, is_verbose: bool) {
    let mut add = |list: &str, section: &str, space_of: fn(&Value) -> Space| {
        let Some(items) = usage[list].as_array() else { return };
        let mut totals = Totals { total_count: items.len(), ..Totals::default() };
        for Space { bytes, is_active } in items.iter().map(space_of) {
            totals.total_size += bytes;
            totals.active_count += usize::from(is_active);
            totals.reclaimable += if is_active { 0 } else { bytes };
        }
        usage[section] = json!(totals);
        if is_verbose {
            usage[section]["Items"] = usage[list].take();
        }
    };
    add("Images", "ImageUsage", |image| Space {
        bytes: number(&image["Size"]).saturating_sub(number(&image["SharedSize"])),
        is_active: number(&image["Containers"]) > 0,
    });
    add("Containers", "ContainerUsage", |container| Space {
        bytes: number(&container["SizeRw"]),
        is_active: matches!(container["State"].as_str(), Some("running" | "paused" | "restarting")),
    });
    add("Volumes", "VolumeUsage", |volume| Space {
        bytes: number(&volume["UsageData"]["Size"]),
        is_active: number(&volume["UsageData"]["RefCount"]) > 0,
    });
    add("BuildCache", "BuildCacheUsage", |cache| Space {
        bytes: number(&cache["Size"]),
        is_active: false,
    });
    if usage.get("ImageUsage").is_some() {
        // This size includes the layers that images share.
        usage["ImageUsage"]["TotalSize"] = usage["LayersSize"].clone();
    }
}

/// `POST /build/prune`
pub(crate) async fn prune_builds(request: Request) -> Answer {
    parameters::reject_refused(&request)?;
    let mut filters = request.query.filters()?;
    let ages = [filters.take("until"), filters.take("unused-for")].concat();
    let mut kept = KeptCache {
        used_since: selection::prune::until(ages.iter().map(String::as_str), Timestamp::now())?,
        bytes: None,
    };
    // `docker system prune` sends the same filters for all kinds of objects. The cache has no
    // labels, so `label` selects nothing, and `label!` excludes nothing.
    let selects_none = !filters.take("label").is_empty();
    drop(filters.take("label!"));
    if !filters.as_slice().is_empty() {
        return Err(Error::field("filters", crate::refused::ONLY_AGE_AND_SIZE));
    }
    // The largest of these sizes is kept. Zero or an empty text means that a parameter is not set.
    for name in ["keep-storage", "reserved-space", "max-used-space"] {
        for text in request.query.all(name).filter(|text| !text.is_empty()) {
            let bytes: u64 = parse_number(text).map_err(|error| Error::field(name, error))?;
            if bytes > 0 {
                kept.bytes = kept.bytes.max(Some(bytes));
            }
        }
    }
    let freed = if selects_none { 0 } else { request.api.machine.builds.prune(kept).await? };
    ok(&json!({"CachesDeleted": (freed > 0).then_some([CACHE_ID]), "SpaceReclaimed": freed}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_count_shared_layers_once() {
        let image =
            |containers: u32| json!({"Size": 30, "SharedSize": 20, "Containers": containers});
        let images = json!([image(0), image(2)]);
        for is_verbose in [false, true] {
            let mut usage = json!({"LayersSize": 40, "Images": images, "Volumes": null});
            add_totals(&mut usage, is_verbose);
            let mut expected =
                json!({"TotalCount": 2, "ActiveCount": 1, "TotalSize": 40, "Reclaimable": 10});
            if is_verbose {
                expected["Items"] = images.clone();
            }
            assert_eq!(usage["ImageUsage"], expected);
            assert_eq!(usage.get("VolumeUsage"), None);
        }
    }
}
