//! Exports and imports the build cache: results of steps in images, and on other nodes.
//!
//! A result is the layer that a step has produced. An image lists results in a label, as JSON. A
//! node sends the time of a result in nanoseconds (8 bytes, big-endian), then the layer's archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write};
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use image::{ImageId, ImageParts, ImageStore};
use oci::Digest;
use serde::{Deserialize, Serialize};
use types::{Platform, Timestamp};

use crate::base_image::pull_unnamed;
use crate::cache::StepResult;
use crate::client::FileReader;
use crate::error::Error;
use crate::job::Job;
use crate::request::CacheSource;
use crate::resources::BuildResources;
use crate::step::CACHE_LABEL;

/// A result in the label of an image, where it is listed under the cache key of its step.
#[derive(Serialize, Deserialize)]
struct LabelEntry {
    layer: Digest,
    created: Timestamp,
}

/// Adds the label that lists the results, by their cache keys, whose layers are part of the image.
pub(crate) fn add_cache_label(image: &mut ImageParts, results: &[(Digest, StepResult)]) {
    let entries: BTreeMap<Digest, LabelEntry> = results
        .iter()
        .filter_map(|(key, result)| {
            let layer = result.layer.digest();
            let created = result.created;
            image.layers.contains(&layer).then_some((*key, LabelEntry { layer, created }))
        })
        .collect();
    let text = serde_json::to_string(&entries).expect("digests and numbers become JSON");
    image.config.labels.insert(CACHE_LABEL.to_owned(), text);
}

/// Creates an image with the results of all stages, up to the maximum number of layers. It gets no
/// name, because the name in `--cache-to` may already belong to a local image. Blocks.
pub(crate) fn export(
    images: &ImageStore,
    results: &[(Digest, StepResult)],
) -> Result<ImageId, Error> {
    let mut seen = BTreeSet::new();
    let layers = results.iter().map(|(_, result)| result.layer.digest());
    let distinct_layers = layers.filter(|layer| seen.insert(*layer));
    let mut image = ImageParts {
        platform: Platform::current(),
        layers: distinct_layers.take(images.layers_max()).collect(),
        ..ImageParts::default()
    };
    add_cache_label(&mut image, results);
    Ok(images.assemble(image, Vec::new())?)
}

/// Reads the results of all `--cache-from` sources, by cache key.
pub(crate) async fn import(job: &Job<'_>) -> BTreeMap<Digest, StepResult> {
    let mut results = BTreeMap::new();
    for source in &job.request.cache_from {
        let title = match source {
            CacheSource::Image(name) => format!("[internal] import the cache of {name}"),
            CacheSource::Archive(name) => format!("[internal] import the cache {name}"),
        };
        let step = job.next_internal_number();
        let importing = async {
            // A missing cache is only a warning, because the first build cannot have one.
            match Box::pin(load(job, source)).await {
                Ok(found) => results.extend(found),
                Err(error) => job.note(step, &format!("warning: {}", failure::chain(&error))).await,
            }
            Ok(())
        };
        // `importing` cannot fail; `run_step` only shows it to the user as a step.
        drop(job.run_step(step, title, importing).await);
    }
    results
}

async fn load(job: &Job<'_>, source: &CacheSource) -> Result<Vec<(Digest, StepResult)>, Error> {
    let images = job.resources.images().clone();
    match source {
        CacheSource::Image(name) => {
            // The registry has the results of other nodes. A local image replaces a retry.
            let registry = job.resources.puller.registry().clone().with_single_attempt();
            let platform = Platform::current();
            let pulled = pull_unnamed(job, &registry, name, &platform).await.map(|(id, _)| id);
            let id = pulled.or_else(|error| images.find(name).ok_or(error))?;
            results_in_image(&images, id)
        }
        CacheSource::Archive(name) => {
            // The client provides the archive as file 0, the only one, of a context with this name.
            let chunks = job.client.read(name, vec![0]).await.map_err(Error::Client)?;
            on_thread(move || load_archive(&images, FileReader::new(chunks))).await
        }
    }
}

fn load_archive(images: &ImageStore, tar: FileReader) -> Result<Vec<(Digest, StepResult)>, Error> {
    let mut results = Vec::new();
    for loaded in images.load(tar, &mut |_progress| {})? {
        results.extend(results_in_image(images, loaded.id)?);
        if loaded.names.is_empty() {
            // The image is no longer needed, because the results keep their layers. An error is
            // ignored: another build may have removed the image already.
            let force = false;
            drop(images.remove(&loaded.id.to_string(), force, &|_image| false));
        }
    }
    Ok(results)
}

fn results_in_image(images: &ImageStore, id: ImageId) -> Result<Vec<(Digest, StepResult)>, Error> {
    let image = images.parts(id)?;
    let label = image.config.labels.get(CACHE_LABEL);
    let entries = label
        .and_then(|text| serde_json::from_str::<BTreeMap<Digest, LabelEntry>>(text).ok())
        .ok_or_else(|| Error::Refused("the image was not built with --cache-to".to_owned()))?;
    // A label must not give access to the layers of other images.
    let contained = entries.into_iter().filter(|(_, entry)| image.layers.contains(&entry.layer));
    // A layer that was removed meanwhile cannot be pinned, so its step runs again.
    let results = contained.filter_map(|(key, entry)| {
        Some((key, StepResult { layer: images.pin_layer(entry.layer)?, created: entry.created }))
    });
    Ok(results.collect())
}

/// Writes the result of a step for another node, or nothing if it is not cached. Blocks.
pub(crate) fn write_step(
    resources: &BuildResources,
    key: Digest,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let Some(result) = resources.step_cache.get(key) else { return Ok(()) };
    let no_wait = Duration::ZERO;
    let archive = resources.images().open_layer(result.layer.digest(), no_wait)?;
    let Some(archive) = archive else { return Ok(()) };
    let Timestamp(created_nanos) = result.created;
    io::copy(&mut created_nanos.to_be_bytes().as_slice().chain(archive), out)
        .map_err(|error| Error::file("send", "the layer".as_ref(), error))?;
    Ok(())
}

/// Asks the client for the result of a step on another node. After an error, the step runs here.
pub(crate) async fn receive_step(job: &Job<'_>, key: Digest) -> Option<StepResult> {
    let mut content = FileReader::new(job.client.find_step(key).await?);
    let resources = Arc::clone(job.resources);
    let receiving = on_thread(move || {
        let mut time = [0; 8];
        // The content is empty if no node has the result.
        content.read_exact(&mut time).ok()?;
        let layer = resources
            .images()
            .add_layer_archive(content)
            .inspect_err(|error| tracing::info!(%error, "failed to receive a step"))
            .ok()?;
        let result = StepResult { layer, created: Timestamp(u64::from_be_bytes(time)) };
        resources.step_cache.put(key, result.clone());
        Some(result)
    });
    receiving.await
}
