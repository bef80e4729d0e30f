//! Creates the image from the results of the steps.

use std::collections::BTreeMap;

use image::{History, ImageParts};
use types::{Platform, Timestamp};

use crate::error::Error;
use crate::exchange;
use crate::plan::Plan;
use crate::request::{BuildRequest, Built, CacheTarget};
use crate::resources::BuildResources;
use crate::solve::Solved;
use crate::squash::squash;
use crate::step::{ImageRequest, Source};
use crate::view::layer_digests;

/// Comment of the entries in the image history, as BuildKit writes it.
const COMMENT: &str = "buildkit.dockerfile.v0";

/// Adds the image to the store, with squashed layers and a cache label if requested. Blocks.
pub(crate) fn assemble(
    resources: &BuildResources,
    request: BuildRequest,
    plan: &Plan,
    mut image: ImageParts,
    solved: &Solved,
) -> Result<Built, Error> {
    let images = resources.images();
    let first_new_layer = solved.layers.len() - plan.new_layer_count();
    let (base_layers, new_layers) = solved.layers.split_at(first_new_layer);
    let should_squash = request.squashes && new_layers.len() > 1;
    // `squashed` protects its layer from removal until the image is in the store.
    let squashed = if should_squash { Some(squash(resources, new_layers)?) } else { None };
    if let Some(squashed) = &squashed {
        image.layers = layer_digests(base_layers);
        image.layers.push(squashed.digest());
        // Of the history entries of the squashed layers, only the last one keeps a layer.
        let entries = image.history.iter_mut().rev().filter(|entry| !entry.empty_layer);
        for earlier_entry in entries.take(new_layers.len()).skip(1) {
            earlier_entry.empty_layer = true;
        }
    }
    let is_inline = request.args.get("BUILDKIT_INLINE_CACHE").is_some_and(|value| value == "1");
    if is_inline || request.cache_to == Some(CacheTarget::Inline) {
        exchange::add_cache_label(&mut image, &solved.results);
    }
    let id = images.assemble(image, request.names)?;
    // The digest is empty if the image was removed in the meantime.
    let stored = images.list().into_iter().find(|listed| listed.id == id);
    let digest = stored.and_then(|image| image.digests.first().map(ToString::to_string));
    Ok(Built { image: Some(id), digest: digest.unwrap_or_default(), ..Built::default() })
}

/// Returns the configuration, layers and history of the new image. `images` are the base images.
/// `epoch` is the value of `SOURCE_DATE_EPOCH`, which replaces the times of the steps.
pub(crate) fn image_parts(
    plan: &Plan,
    images: &BTreeMap<ImageRequest, ImageParts>,
    solved: &Solved,
    epoch: Option<Timestamp>,
    platform: Option<Platform>,
) -> ImageParts {
    // The steps of the final stage lead back to its base, which planning has put in `images`.
    let mut source = &plan.result;
    while let Source::Step(step) = source {
        source = &plan.steps[*step].base;
    }
    let base = match source {
        Source::Image(image) => images.get(image).cloned().unwrap_or_default(),
        Source::Scratch | Source::Context(_) | Source::Step(_) => ImageParts {
            platform: platform.unwrap_or_else(Platform::current),
            ..ImageParts::default()
        },
    };
    let mut history = base.history;
    // A base image may lack history entries. Empty ones keep the new entries aligned with layers.
    let described_layers = history.iter().filter(|entry| !entry.empty_layer).count();
    let missing = solved.layers.len().saturating_sub(plan.new_layer_count() + described_layers);
    history.extend(vec![History::default(); missing]);
    // Without a new layer, the image is as old as its base, so that the same build has the same ID.
    let mut created = epoch.unwrap_or(base.created);
    for entry in &plan.history {
        if let Some((_key, result)) = entry.step.and_then(|step| solved.results.get(step)) {
            created = epoch.unwrap_or(result.created);
        }
        history.push(History {
            created: Some(created.to_string()),
            created_by: entry.created_by.clone(),
            comment: COMMENT.to_owned(),
            empty_layer: entry.step.is_none(),
        });
    }
    ImageParts {
        platform: base.platform,
        author: plan.author.clone(),
        created,
        config: plan.config.clone(),
        layers: layer_digests(&solved.layers),
        history,
    }
}
