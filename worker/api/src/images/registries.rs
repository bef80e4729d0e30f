//! Transfers of images from and to registries.

use std::sync::Arc;

use background::on_thread;
use failure::chain;
use image::{Digest, ImageId, Obstacle, Progress, Push, PushCompression, Reference};
use image_transfer::PullError;
use registry::{Client, Credentials, Uploaded};
use serde_json::json;
use tokio::sync::mpsc;

use super::Images;
use crate::{Error, ErrorKind};

const INDEX_MEDIA_TYPE: &str = "application/vnd.oci.image.index.v1+json";

/// An image after a download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledImage {
    pub id: ImageId,
    /// The digest under which registries know it; empty if the store has none for it.
    pub digest: String,
}

/// The manifest of an image after its upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushedImage {
    pub digest: Digest,
    pub size_bytes: usize,
}

/// A layer after its upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushedLayer {
    pub digest: Digest,
    /// The result, as Docker's clients print it.
    pub status: &'static str,
}

impl Images {
    /// The client for requests that do not concern this machine's images, such as a login.
    pub fn registry(&self) -> &Client {
        &self.registry
    }

    /// Downloads an image.
    pub async fn pull(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        on_progress: Arc<dyn Fn(Progress) + Send + Sync>,
    ) -> Result<PulledImage, Error> {
        let pulled = self.puller.pull(name, credentials, on_progress).await;
        let id = pulled.map_err(|error| match &error {
            // Many registries also deny access to repositories that do not exist.
            PullError::Registry(cause) if cause.is_not_found() || cause.is_denied() => {
                ErrorKind::NotFound.error(chain(&error))
            }
            _ => ErrorKind::External.error(chain(&error)),
        })?;
        let images = self.store.list();
        let image = images.iter().find(|image| image.id == id);
        // The first digest of an image can be that of its build, which the registry does not know.
        let mut repo_digests = image.into_iter().flat_map(|image| &image.repo_digests);
        let latest = repo_digests.rfind(|pinned| pinned.is_same_repository(name));
        let in_registry = name.digest().or_else(|| latest?.digest()).map(str::to_owned);
        let digest = in_registry.or_else(|| Some(image?.digests.first()?.to_string()));
        Ok(PulledImage { id, digest: digest.unwrap_or_default() })
    }

    /// Uploads an image, and sends the result of each layer to `layers`.
    pub async fn push(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        layers: mpsc::Sender<PushedLayer>,
    ) -> Result<PushedImage, Error> {
        let id = self.resolve(&name.canonical())?;
        let push = self.prepare_push(id, name, PushCompression::Automatic).await?;
        self.push_as(push, name, credentials, layers).await
    }

    async fn prepare_push(
        &self,
        id: ImageId,
        name: &Reference,
        compression: PushCompression,
    ) -> Result<Push, Error> {
        let store = self.store.clone();
        let name = name.clone();
        // Compressing large layers takes minutes, which is too long for a shared thread.
        Ok(on_thread(move || store.prepare_push(id, &name, compression)).await?)
    }

    /// Uploads an image under a name, which it need not have on this machine.
    async fn push_as(
        &self,
        push: Push,
        name: &Reference,
        credentials: Option<&Credentials>,
        layers: mpsc::Sender<PushedLayer>,
    ) -> Result<PushedImage, Error> {
        let id = push.id;
        let pushed = self.send_blobs_and_manifest(name, &push, credentials, &layers).await;
        // A removal of the image deletes the files that are being sent, which explains an error.
        pushed.map_err(|error| match self.store.resolve(&id.to_string()) {
            Ok(_) => ErrorKind::External.error(chain(&error)),
            Err(_) => {
                ErrorKind::Interrupted.error(format!("image {name} was removed during the upload"))
            }
        })?;
        let pushed_as = name.clone();
        let digest = Digest::of(&push.upload.manifest);
        let size_bytes = push.upload.manifest.len();
        let recording = self.with_store(move |store| {
            store.keep_manifest(&push)?;
            store.record_push(id, &pushed_as, digest)
        });
        if let Err(error) = recording.await {
            // The push has succeeded, so a failure to record it, as on a full disk, is no error.
            tracing::warn!(image = %name, %error, "failed to record the digest of a pushed image");
        }
        // As in Docker, the event has the name of the image both as its ID and as its name.
        self.store.report("push", name, name);
        Ok(PushedImage { digest, size_bytes })
    }

    async fn send_blobs_and_manifest(
        &self,
        name: &Reference,
        push: &Push,
        credentials: Option<&Credentials>,
        layers: &mpsc::Sender<PushedLayer>,
    ) -> Result<(), registry::Error> {
        let upload = &push.upload;
        for ((descriptor, path), &stored_digest) in upload.blobs.iter().zip(&push.stored_digests) {
            // A cross-repository mount saves the upload if another repository has the layer.
            let mut mount_sources = self.store.names_with_layer(stored_digest);
            mount_sources
                .retain(|other| other.domain() == name.domain() && !other.is_same_repository(name));
            let uploaded = self
                .registry
                .upload(name, descriptor, path, mount_sources.first(), credentials, &|_| {})
                .await?;
            let layer = PushedLayer {
                digest: descriptor.digest,
                status: match uploaded {
                    Uploaded::Present => "Already exists",
                    Uploaded::Mounted => "Mounted",
                    Uploaded::Sent => match push.obstacle {
                        None => "Pushed",
                        Some(Obstacle::Signed) => "Pushed without compressing: the image is signed",
                        Some(Obstacle::DiskFull) => "Pushed without compressing: the disk is full",
                    },
                },
            };
            // The client may have disconnected.
            drop(layers.send(layer).await);
        }
        self.registry.put_manifest(name, &upload.media_type, &upload.manifest, credentials).await?;
        Ok(())
    }

    /// Uploads the result of a build: one image, or an index if it has images for several
    /// platforms. Returns the digest in the registry.
    #[boxed::future]
    pub async fn push_built(
        &self,
        name: &Reference,
        images: &[ImageId],
        compression: PushCompression,
        credentials: Option<&Credentials>,
    ) -> Result<Digest, Error> {
        let [image] = images else {
            return self.push_index(name, images, compression, credentials).await;
        };
        let (no_progress, _) = mpsc::channel(1);
        let push = self.prepare_push(*image, name, compression).await?;
        let pushed = self.push_as(push, name, credentials, no_progress).await?;
        Ok(pushed.digest)
    }

    /// Uploads images by their digests, and an index of them under `name`. Returns its digest.
    #[boxed::future]
    pub async fn push_index(
        &self,
        name: &Reference,
        images: &[ImageId],
        compression: PushCompression,
        credentials: Option<&Credentials>,
    ) -> Result<Digest, Error> {
        // A build only names the image for this node's platform, so a prune can remove the others.
        if images.iter().any(|id| self.store.resolve(&id.to_string()).is_err()) {
            return Err(ErrorKind::NotFound.error(format!(
                "the images of {name} for other platforms were removed: build it again with --push"
            )));
        }
        let mut manifests = Vec::new();
        for &id in images {
            let platform = self.with_store(move |store| store.parts(id)).await?.platform;
            let push = self.prepare_push(id, name, compression).await?;
            let media_type = push.upload.media_type.clone();
            let digest = Digest::of(&push.upload.manifest).to_string();
            let pinned = name
                .clone()
                .with_digest(&digest)
                .map_err(|error| ErrorKind::Invalid.error(error.to_string()))?;
            let (no_progress, _) = mpsc::channel(1);
            let pushed = self.push_as(push, &pinned, credentials, no_progress).await?;
            let mut platform_json =
                json!({"os": platform.os, "architecture": platform.architecture});
            if !platform.variant.is_empty() {
                platform_json["variant"] = platform.variant.into();
            }
            manifests.push(json!({
                "mediaType": media_type,
                "digest": digest,
                "size": pushed.size_bytes,
                "platform": platform_json,
            }));
        }
        let index =
            json!({"schemaVersion": 2, "mediaType": INDEX_MEDIA_TYPE, "manifests": manifests})
                .to_string();
        self.registry
            .put_manifest(name, INDEX_MEDIA_TYPE, index.as_bytes(), credentials)
            .await
            .map_err(|error| ErrorKind::External.error(chain(&error)))?;
        Ok(Digest::of(index.as_bytes()))
    }
}
