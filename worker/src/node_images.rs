//! Operations on the images of this machine, which all front ends call.

use std::collections::BTreeMap;
use std::sync::Arc;

use background::{blocking, on_thread};
use failure::chain;
use image::{
    Digest, Error, ImageId, ImageStore, ImageSummary, Progress, Reference, Removed, Upload,
};
use image_transfer::{ImagePuller, PullError};
use registry::{Client, Credentials, Uploaded};
use tokio::sync::mpsc;
use tonic::Status;
use types::Labels;

use crate::image_service::status;

/// Images used by containers, with the names of these. Called before the store is locked, because the
/// implementation may need the store.
pub(crate) type InUse = Arc<dyn Fn() -> BTreeMap<ImageId, Vec<String>> + Send + Sync>;

/// The images of this machine, with their transfers from and to registries. Clones share all state.
#[derive(Clone)]
pub struct NodeImages {
    store: ImageStore,
    in_use: InUse,
    puller: ImagePuller,
    registry: Client,
}

/// An image in a list.
#[derive(Clone, Debug)]
pub struct ListedImage {
    pub image: ImageSummary,
    pub labels: Labels,
    /// Number of containers that use it.
    pub containers: usize,
}

/// All images, with the disk space in bytes that they need, and that of the unused ones.
#[derive(Clone, Debug, Default)]
pub struct ImageList {
    pub images: Vec<ListedImage>,
    pub disk_bytes: u64,
    pub reclaimable_bytes: u64,
}

/// An image after a download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledImage {
    pub id: ImageId,
    /// The digest under which registries know it; can be empty.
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
    /// In Docker's words.
    pub status: &'static str,
}

impl NodeImages {
    /// Images in `in_use` cannot be removed.
    pub(crate) fn new(
        store: ImageStore,
        in_use: InUse,
        puller: ImagePuller,
        registry: Client,
    ) -> Self {
        Self {
            store,
            in_use,
            puller,
            registry,
        }
    }

    pub fn store(&self) -> &ImageStore {
        &self.store
    }

    pub fn registry(&self) -> &Client {
        &self.registry
    }

    /// Uses the store on a thread that may block.
    pub async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ImageStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let store = self.store.clone();
        blocking(move || work(&store).map_err(|error| status(&error))).await
    }

    /// Uses the store on a thread of its own, for work that waits for a client.
    pub fn with_store_on_thread<T, W>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<T, Status>> + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&ImageStore) -> Result<T, Error> + Send + 'static,
    {
        let store = self.store.clone();
        on_thread(move || work(&store).map_err(|error| status(&error)))
    }

    pub async fn list(&self) -> Result<ImageList, Status> {
        let in_use = self.in_use.clone();
        self.with_store(move |store| {
            let used = in_use();
            let (disk_bytes, reclaimable_bytes) = store.disk_usage(&|id| used.contains_key(id));
            let images = store.list().into_iter().map(|image| ListedImage {
                // The image may have been removed in the meantime.
                labels: store.config(&image.id).unwrap_or_default().labels,
                containers: used.get(&image.id).map_or(0, Vec::len),
                image,
            });
            Ok(ImageList {
                images: images.collect(),
                disk_bytes,
                reclaimable_bytes,
            })
        })
        .await
    }

    /// Downloads an image.
    pub async fn pull(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        on_progress: Arc<dyn Fn(Progress) + Send + Sync>,
    ) -> Result<PulledImage, Status> {
        let pulled = self.puller.pull(name, credentials, on_progress).await;
        let id = pulled.map_err(|error| match &error {
            // Many registries also deny access to repositories that do not exist.
            PullError::Registry(cause) if cause.is_not_found() || cause.is_denied() => {
                Status::not_found(chain(&error))
            }
            _ => Status::unknown(chain(&error)),
        })?;
        let images = self.store.list();
        let image = images.iter().find(|image| image.id == id);
        let digest = image.and_then(|image| image.digests.first());
        Ok(PulledImage {
            id,
            digest: digest.map(ToString::to_string).unwrap_or_default(),
        })
    }

    /// Uploads an image. `layers` receives each layer.
    pub async fn push(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        layers: mpsc::Sender<PushedLayer>,
    ) -> Result<PushedImage, Status> {
        let key = name.canonical();
        let prepared = self.with_store(move |store| {
            let id = store.resolve(&key)?;
            Ok((id, store.upload(&id.to_string())?))
        });
        let (id, upload) = prepared.await?;
        let pushed = self.upload(name, &upload, credentials, &layers).await;
        pushed.map_err(|error| match self.store.find(name) {
            Some(_) => Status::unknown(chain(&error)),
            None => Status::aborted(format!("image {name} was removed during the upload")),
        })?;
        let (pushed_as, digest) = (name.clone(), Digest::of(&upload.manifest));
        let recorded = self.with_store(move |store| store.record_push(id, &pushed_as, digest));
        if let Err(status) = recorded.await {
            // The registry has the image, also if the disk is full.
            let error = status.message();
            tracing::warn!(image = %name, error, "failed to record the digest of a pushed image");
        }
        self.store.report("push", name, name);
        Ok(PushedImage {
            digest,
            size_bytes: upload.manifest.len(),
        })
    }

    async fn upload(
        &self,
        name: &Reference,
        upload: &Upload,
        credentials: Option<&Credentials>,
        layers: &mpsc::Sender<PushedLayer>,
    ) -> Result<(), registry::Error> {
        for (descriptor, path) in &upload.blobs {
            // The registry copies the layer from another repository that has it.
            let mut others = self.store.names_with_layer(descriptor.digest);
            others
                .retain(|other| other.domain() == name.domain() && !other.is_same_repository(name));
            let uploaded = self
                .registry
                .upload(name, descriptor, path, others.first(), credentials, &|_| {})
                .await?;
            let layer = PushedLayer {
                digest: descriptor.digest,
                status: match uploaded {
                    Uploaded::Present => "Already exists",
                    Uploaded::Mounted => "Mounted",
                    Uploaded::Sent => "Pushed",
                },
            };
            // The client may have disconnected.
            drop(layers.send(layer).await);
        }
        self.registry
            .put_manifest(name, &upload.media_type, &upload.manifest, credentials)
            .await?;
        Ok(())
    }

    /// Removes a name of an image, and the image with its last name.
    pub async fn remove(&self, key: String, force: bool) -> Result<Removed, Status> {
        let (store, in_use) = (self.store.clone(), self.in_use.clone());
        let removing = blocking(move || {
            let used = in_use();
            let removed = store.remove(&key, force, &|id| used.contains_key(id));
            removed.map_err(|error| {
                let id = store.resolve(&key).ok();
                match (&error, id.and_then(|id| used.get(&id)?.first())) {
                    (Error::InUse { .. }, Some(task)) => Status::failed_precondition(format!(
                        "{error}: {task} uses it; remove it or its service"
                    )),
                    _ => status(&error),
                }
            })
        });
        removing.await
    }

    /// Removes the selected unused images: those without a name, or `all`. Returns them and the number of
    /// bytes that became free.
    pub async fn prune(
        &self,
        all: bool,
        is_selected: impl Fn(&ImageId) -> bool + Send + 'static,
    ) -> Result<(Removed, u64), Status> {
        let in_use = self.in_use.clone();
        let pruned = self.with_store(move |store| {
            let used = in_use();
            store.prune(all, &|id| used.contains_key(id) || !is_selected(id))
        });
        pruned.await
    }
}
