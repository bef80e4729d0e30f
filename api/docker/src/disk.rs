//! Calls about the disk space of this machine.

use std::sync::Arc;

use background::blocking;
use serde_json::{Value, json};

use crate::containers::list::summaries;
use crate::images::Sizes;
use crate::request::Request;
use crate::response::{Answer, ok};
use crate::wire::image::Summary;
use crate::wire::volume::Volume;
use crate::{Error, parameters};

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
                json!(Volume::with_usage(summary, size))
            });
            volumes.collect::<Value>()
        });
        usage["Volumes"] = volumes.await;
    }
    ok(&usage)
}

/// `POST /build/prune`
pub(crate) async fn prune_builds(request: Request) -> Answer {
    parameters::check(&request)?;
    let api = Arc::clone(&request.api);
    let pruned = blocking(move || api.engine.builder.as_ref().map_or(Ok(0), |it| it.prune()));
    let bytes = pruned.await;
    let bytes = bytes.map_err(|error| Error::internal(failure::chain(&error)))?;
    ok(&json!({"CachesDeleted": null, "SpaceReclaimed": bytes}))
}
