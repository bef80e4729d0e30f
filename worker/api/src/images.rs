//! The images of this machine.

mod archives;
mod disk;
mod registries;
mod signatures;
mod users;

use background::blocking;
use events::Journal;
pub use image::{
    Compression, Digest, HistoryEntry, ImageDetails, ImageId, ImageSummary, ImportChanges, Loaded,
    LoadedAs, Origin, Progress, PushCompression, Removed, Sender, decompress,
};
use image::{ImageStore, Reference};
use image_transfer::ImagePuller;
pub use image_transfer::{ChunkReader, chunk_channel};
use registry::Client;
use selection::image::{Candidate, Patterns};
use types::filter::Filters;
use types::node::NODE_IMAGES_MAX;
use types::{Event, EventKind, Labels, Timestamp};

use crate::{Error, ErrorKind, Parts};
pub use disk::LayerSizes;
pub use registries::{PulledImage, PushedImage, PushedLayer};
pub use signatures::NewSignature;
use users::{FindImagesInUse, images_in_use};

/// The images of this machine, with their transfers from and to registries. Clones share all state.
#[derive(Clone)]
pub struct Images {
    store: ImageStore,
    /// Returns the images in use, each with the names of its containers.
    find_users: FindImagesInUse,
    puller: ImagePuller,
    registry: Client,
    events: Journal,
}

/// An image in a list.
#[derive(Clone, Debug)]
pub struct ListedImage {
    pub image: ImageSummary,
    pub labels: Labels,
    pub origin: Origin,
    /// Number of containers that use it.
    pub containers: usize,
}

/// All images, with the disk space that they use, and the part of it that pruning would free.
#[derive(Clone, Debug, Default)]
pub struct ImageList {
    pub images: Vec<ListedImage>,
    pub disk_bytes: u64,
    pub reclaimable_bytes: u64,
}

impl Images {
    pub(crate) fn new(parts: &Parts) -> Self {
        Self {
            store: parts.images.clone(),
            find_users: images_in_use(parts),
            puller: parts.puller.clone(),
            registry: parts.registry.clone(),
            events: parts.events.clone(),
        }
    }

    /// Uses the store on a thread that may block.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ImageStore) -> Result<T, image::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.store.clone();
        Ok(blocking(move || work(&store)).await?)
    }

    pub async fn list(&self) -> Result<ImageList, Error> {
        let find_users = self.find_users.clone();
        self.with_store(move |store| {
            let users = find_users();
            // The managers have ordered copies of these images here, so they are not reclaimable.
            let kept = store.kept()?;
            let (disk_bytes, reclaimable_bytes) =
                store.disk_usage(&|id| users.contains_key(id) || kept.contains(id));
            let images = store.list().into_iter().map(|image| ListedImage {
                // The image may have been removed in the meantime.
                labels: store.config(&image.id).unwrap_or_default().labels,
                origin: store.origin(image.id),
                containers: users.get(&image.id).map_or(0, Vec::len),
                image,
            });
            Ok(ImageList { images: images.collect(), disk_bytes, reclaimable_bytes })
        })
        .await
    }

    /// The images that match the filters, which are those of [`selection::image::KEYS`]. With a
    /// `reference` filter, each image only lists its matching names.
    pub async fn select(&self, filters: Filters<'_>) -> Result<Vec<ListedImage>, Error> {
        let patterns = Patterns::new(filters.values("reference"))?;
        let criteria = selection::prune::Selection::new(filters, Timestamp::now())?;
        let mut images = self.list().await?.images;
        selection::image::retain(&mut images, &criteria, candidate)?;
        if !patterns.is_empty() {
            images.retain_mut(|listed| retain_names(&mut listed.image, &patterns));
        }
        Ok(images)
    }

    /// The IDs of all images.
    pub fn ids(&self) -> Vec<ImageId> {
        self.store.list().into_iter().map(|image| image.id).collect()
    }

    /// Finds an image by a name, its ID or the start of its ID.
    pub fn resolve(&self, key: &str) -> Result<ImageId, Error> {
        Ok(self.store.resolve(key)?)
    }

    pub fn find(&self, name: &Reference) -> Option<ImageId> {
        self.store.find(name)
    }

    /// Like [`Self::find`]. If the node has more images than it can report, it also makes sure that
    /// the managers learn of this one.
    pub fn find_for_service(&self, name: &Reference) -> Option<ImageId> {
        let id = self.store.find(name)?;
        if self.store.count() > NODE_IMAGES_MAX {
            self.store.touch_and_notify(&id);
        }
        Some(id)
    }

    /// All names of a repository on this machine, sorted.
    pub fn names_in(&self, repository: &Reference) -> Vec<Reference> {
        let mut names: Vec<_> = self
            .store
            .list()
            .into_iter()
            .flat_map(|image| image.names)
            .filter(|name| name.is_same_repository(repository))
            .collect();
        names.sort();
        names
    }

    pub async fn inspect(&self, key: String) -> Result<ImageDetails, Error> {
        self.with_store(move |store| store.inspect(&key)).await
    }

    pub fn origin(&self, id: ImageId) -> Origin {
        self.store.origin(id)
    }

    /// The manifests to which services can be pinned, and which therefore need signatures.
    pub async fn pinnable_manifests(&self, id: ImageId) -> Result<Vec<Digest>, Error> {
        self.with_store(move |store| store.pinnable_manifests(id)).await
    }

    pub async fn history(&self, key: String) -> Result<Vec<HistoryEntry>, Error> {
        self.with_store(move |store| store.history(&key)).await
    }

    /// Gives an image another name.
    pub async fn tag(&self, key: String, name: Reference) -> Result<(), Error> {
        let id = self.resolve(&key)?;
        self.with_store(move |store| store.tag(&key, name)).await?;
        self.puller.announce(&[id]).await?;
        Ok(())
    }

    /// Removes a name, and the image with its last one. `force` permits several names or users.
    pub async fn remove(&self, key: String, force: bool) -> Result<Removed, Error> {
        let store = self.store.clone();
        let find_users = self.find_users.clone();
        blocking(move || {
            let users = find_users();
            let removed = store.remove(&key, force, &|id| users.contains_key(id));
            removed.map_err(|error| {
                let first_user = store.resolve(&key).ok().and_then(|id| users.get(&id)?.first());
                match (&error, first_user) {
                    (image::Error::InUse { .. }, Some(container)) => ErrorKind::Conflict
                        .error(format!("{error}: {container} uses it; remove it or its service")),
                    _ => error.into(),
                }
            })
        })
        .await
    }

    /// Removes the unused images that `is_selected` accepts: only dangling ones, unless `all` is
    /// set. Returns them and the number of bytes that became free.
    pub async fn prune(
        &self,
        all: bool,
        is_selected: impl Fn(&ImageId) -> bool + Send + 'static,
    ) -> Result<(Removed, u64), Error> {
        let (removed, bytes) = self.remove_unused(all, is_selected).await?;
        let event = Event::local(Timestamp::now(), EventKind::Image, "prune", "");
        self.events.report(event.with("reclaimed", bytes));
        Ok((removed, bytes))
    }

    /// Like [`Self::prune`], but reports no `prune` event, so it suits internal cleanups.
    pub async fn remove_unused(
        &self,
        all: bool,
        is_selected: impl Fn(&ImageId) -> bool + Send + 'static,
    ) -> Result<(Removed, u64), Error> {
        let find_users = self.find_users.clone();
        self.with_store(move |store| {
            let users = find_users();
            let kept = store.kept()?;
            // The closure returns true for the images that must stay.
            store.prune(all, &|id| users.contains_key(id) || kept.contains(id) || !is_selected(id))
        })
        .await
    }
}

/// The properties of an image that filters examine.
fn candidate(listed: &ListedImage) -> Candidate {
    let image = &listed.image;
    Candidate {
        id: image.id.to_string(),
        names: image.names.clone(),
        digests: image.digests.iter().map(Digest::to_string).collect(),
        created: image.created,
        labels: listed.labels.clone(),
    }
}

/// Keeps the names that match. Returns whether any is left.
fn retain_names(image: &mut ImageSummary, patterns: &Patterns) -> bool {
    let digests: Vec<String> = image.digests.iter().map(Digest::to_string).collect();
    image.names.retain(|name| patterns.matches(name, &digests));
    // Docker's clients show a row for each repository digest, so those are filtered too.
    image.repo_digests.retain(|repo_digest| {
        image.names.iter().any(|name| name.is_same_repository(repo_digest))
            || patterns.matches(repo_digest, &[])
    });
    !(image.names.is_empty() && image.repo_digests.is_empty())
}
