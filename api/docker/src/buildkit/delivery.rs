//! Delivers the images of a build to its outputs (`--output`): `moby` and `image` are the node's
//! store and optionally a registry; `local`, `tar`, `oci` and `docker` are files, which the client
//! receives over its BuildKit *session*, the gRPC connection on which the daemon calls it.

use std::collections::BTreeSet;

use background::blocking;
use types::image::Reference;
use worker_api::builds::{BuildRequest, Built, CacheTarget, Client as _, Event, PinnedImage};
use worker_api::images::{Digest, ImageId, PushCompression};

use super::client::Caller;
use super::job::{CACHE_STEP, EXPORT_STEP, step};
use super::messages::{Attributes, Backend};
use super::options::{self, Options};
use super::{compression, export};
use crate::api::Parts;

#[derive(Clone, Default)]
pub(crate) struct Delivered {
    /// The image, if the node keeps it.
    pub(crate) image: Option<ImageId>,
    names: Vec<Reference>,
    /// The digest in a registry, after a push.
    pushed: Option<Digest>,
    /// The images for all platforms, usable by other builds even if the store has removed them.
    pub(super) pinned: Vec<PinnedImage>,
}

impl Delivered {
    /// The metadata for the client.
    pub(super) fn attributes(&self) -> Attributes {
        let Some(image) = self.image else { return Attributes::new() };
        let names: Vec<String> = self.names.iter().map(Reference::canonical).collect();
        let all = [
            ("containerimage.config.digest", image.to_string()),
            ("containerimage.digest", self.pushed.unwrap_or(image.0).to_string()),
            ("image.name", names.join(",")),
        ];
        let present = all.into_iter().filter(|(_, value)| !value.is_empty());
        present.map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

/// Rejects unsupported outputs, and adds the image names of all outputs to `request`.
pub(super) fn check_and_add_names(
    outputs: &[Backend],
    request: &mut BuildRequest,
    has_session: bool,
) -> Result<(), String> {
    for output in outputs {
        let refused = |what: &str| Err(format!("output {}: {what}", output.kind));
        let is_annotated = output.attributes.keys().any(|key| key.starts_with("annotation"));
        let is_unnamed = attribute(output, "name").is_empty() && request.names.is_empty();
        match output.kind.as_str() {
            _ if is_annotated => return refused("annotations are not supported: use labels"),
            "moby" | "image" if options::is_true(attribute(output, "push-by-digest")) => {
                return refused("push-by-digest is not supported: use a tag");
            }
            "moby" | "image" if pushes(output) && is_unnamed => {
                return refused("a push needs the name of the image");
            }
            "moby" | "image" => {}
            "local" | "tar" | "oci" | "docker" if !has_session => {
                return refused("it needs a session");
            }
            "local" | "tar" | "oci" | "docker" if !request.other_platforms.is_empty() => {
                return refused("it needs a single platform: only --push has several");
            }
            "oci" | "docker" if attribute(output, "tar") == "false" => {
                return refused("tar=false is not supported: unpack the archive");
            }
            "local" | "tar" | "oci" | "docker" => {}
            _ => return refused("not supported: use image, local, tar, oci or docker"),
        }
        request.names.extend(output_names(output)?);
    }
    Ok(())
}

/// An option of an output. Absent and empty options are equivalent.
fn attribute<'a>(output: &'a Backend, key: &str) -> &'a str {
    output.attributes.get(key).map_or("", String::as_str)
}

fn is_image(output: &Backend) -> bool {
    matches!(output.kind.as_str(), "moby" | "image")
}

fn pushes(output: &Backend) -> bool {
    is_image(output) && options::is_true(attribute(output, "push"))
}

/// The names that an output gives to the image. `local` and `tar` export files, and have none.
fn output_names(output: &Backend) -> Result<Vec<Reference>, String> {
    match output.kind.as_str() {
        "local" | "tar" => Ok(Vec::new()),
        _ => options::parse_names(attribute(output, "name").split(',')),
    }
}

/// A complete build with its destinations.
pub(super) struct Delivery<'a> {
    pub(super) api: &'a Parts,
    pub(super) caller: &'a Caller,
    pub(super) options: &'a Options,
    pub(super) outputs: &'a [Backend],
    pub(super) built: Built,
}

impl Delivery<'_> {
    /// Exports the outputs and the cache. An image with neither a name nor an image output is
    /// removed afterwards, unless it is among the `earlier_images` that existed before the build.
    pub(super) async fn run(self, earlier_images: BTreeSet<ImageId>) -> Result<Delivered, String> {
        let Some(image) = self.built.image else { return Ok(Delivered::default()) };
        let store = &self.api.machine.images;
        let names = &self.options.request.names;
        let is_kept = !names.is_empty() || self.outputs.iter().any(is_image);
        let builder = self.api.builder()?.clone();
        let built_images = self.built.images();
        self.api.builds.record(store, names, &built_images);
        let ids = built_images.clone();
        // The errors of pinning and exporting are only returned after the removal below.
        let pinned =
            blocking(move || ids.iter().map(|id| builder.pin(*id)).collect::<Result<Vec<_>, _>>())
                .await
                .map_err(|error| failure::chain(&error));
        let mut exported = Ok(());
        let mut pushed = None;
        if !self.outputs.is_empty() {
            let title = if is_kept { "exporting to image" } else { "exporting to client" };
            let exporting = Box::pin(self.export(image, &mut pushed));
            exported = step(&self.caller.events, EXPORT_STEP, title.to_owned(), exporting).await;
        }
        let cache_exported = Box::pin(self.export_cache(exported.is_ok())).await;
        if !is_kept {
            let is_new =
                move |id: &ImageId| built_images.contains(id) && !earlier_images.contains(id);
            let includes_named_images = false;
            let pruned = store.remove_unused(includes_named_images, is_new).await;
            pruned.map_err(|error| error.message)?;
        }
        exported.and(cache_exported)?;
        Ok(Delivered {
            image: is_kept.then_some(image),
            names: names.clone(),
            pushed,
            pinned: pinned?,
        })
    }

    /// Writes all outputs. After a push, `pushed` has the digest in the registry.
    async fn export(&self, image: ImageId, pushed: &mut Option<Digest>) -> Result<(), String> {
        let built_images = self.built.images();
        for (number, output) in self.outputs.iter().enumerate() {
            let mut names = output_names(output)?;
            let (compression, mut warnings) = compression::of_push(&output.attributes);
            if !pushes(output) {
                warnings = compression::without_push(&output.attributes);
            }
            self.warn(EXPORT_STEP, warnings).await;
            // `check_and_add_names` has ensured that an output of files has a session.
            if let Some(session) = &self.caller.session
                && !is_image(output)
            {
                export::send(self.api, session, image, number, &output.kind, &names).await?;
                continue;
            }
            if names.is_empty() {
                // `POST /build` has the names in its parameters instead of in the output.
                names.clone_from(&self.options.request.names);
            }
            self.print(format!("writing image {image}\n")).await;
            for name in &names {
                self.print(format!("naming to {}\n", name.canonical())).await;
                if pushes(output) {
                    self.print(format!("pushing {}\n", name.canonical())).await;
                    *pushed = Some(self.push(name, &built_images, compression).await?);
                }
            }
        }
        Ok(())
    }

    /// Pushes the image of `--cache-to` if `has_exported_outputs`, then removes it from this node.
    async fn export_cache(&self, has_exported_outputs: bool) -> Result<(), String> {
        let (Some(cache), Some(CacheTarget::Image(Some(name)))) =
            (self.built.cache, &self.options.request.cache_to)
        else {
            return Ok(());
        };
        let mut result = Ok(());
        if has_exported_outputs {
            let (compression, warnings) = compression::of_push(&self.options.cache_attributes);
            let pushing = async {
                self.warn(CACHE_STEP, warnings).await;
                self.push(name, &[cache], compression).await.map(drop)
            };
            let title = "exporting cache to registry".to_owned();
            result = step(&self.caller.events, CACHE_STEP, title, pushing).await;
        }
        let force = true;
        // Errors are ignored, because another build may have removed the same image.
        drop(self.api.machine.images.remove(cache.to_string(), force).await);
        if self.options.ignores_cache_errors { Ok(()) } else { result }
    }

    async fn push(
        &self,
        name: &Reference,
        images: &[ImageId],
        compression: PushCompression,
    ) -> Result<Digest, String> {
        let credentials = match self.options.request.credentials.get(name.domain()) {
            Some(from_request) => Some(from_request.clone()),
            None => self.caller.credentials(name.domain()).await?,
        };
        let store = &self.api.machine.images;
        let pushed = store.push_built(name, images, compression, credentials.as_ref()).await;
        pushed.map_err(|error| format!("failed to push {name}: {}", error.message))
    }

    async fn warn(&self, step: u32, warnings: Vec<String>) {
        for warning in warnings {
            let bytes = format!("warning: {warning}\n").into_bytes();
            self.caller.report(Event::Output { step, is_error: true, bytes }).await;
        }
    }

    async fn print(&self, line: String) {
        let event = Event::Output { step: EXPORT_STEP, is_error: false, bytes: line.into_bytes() };
        self.caller.report(event).await;
    }
}
