//! Downloads the images of tasks: from other nodes if they have them, otherwise from the registry.
//!
//! The puller requests a source from its [`ImageSources`], and names the nodes that have already
//! failed for this image. The registry is the last source: its error ends the pull. A source fails
//! if it returns an error or wrong content, or stays below `PROGRESS_BYTES` per `PROGRESS_TIMEOUT`.
//! Complete layers survive an interrupted download, but not an invalid image.
//!
//! ```text
//! select(failed: none)   node A     sends the manifest, the configuration and layer 1, then stalls
//! select(failed: A)      node B     is unreachable
//! select(failed: A, B)   registry   sends all that is missing: the image is stored
//! ```
//!
//! A layer is downloaded by one pull at a time. Other pulls that need it wait, and then find it on
//! the node.

mod copies;
mod documents;
mod from_registry;
mod plugins;
mod removable;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use background::{blocking, on_thread};
use bytes::Bytes;
use executor::{ImageSource, ImageSources, WantedImage};
use futures::{TryStreamExt as _, stream};
use image::{
    Documents, ImageId, ImageStore, ImageSummary, LayerSource, MissingLayer, Progress, Pull,
};
use oci::Digest;
use parking_lot::{Mutex, MutexGuard};
use registry::{Client, Credentials, Download};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};
use tonic::Status;
use types::id::OsRandom;
use types::image::{ImageName, Reference};
use types::image_copies::ImageCopy;
use types::image_tag::{TagOrigin, Visibility};
use types::node::NodeImage;
use types::trust::TrustedKey;
use types::{NodeId, Task, TaskId};

use self::from_registry::Lookup;
pub use self::plugins::RemotePlugin;
pub use self::trust::Untrusted;
use crate::chunks;
use crate::limits::KeyedSemaphore;
use crate::pull_error::{PullError, with_causes};
use crate::transfer::{LayerStream, Peer, PeerDialer};

/// Maximum number of layers of an image that are downloaded at the same time, as in Docker.
const CONCURRENT_LAYERS_MAX: usize = 3;
/// Maximum number of concurrent downloads from one registry or node. The limit applies per source,
/// so that a slow source delays no other.
const DOWNLOADS_MAX: usize = 16;
/// A source must send this many bytes within `PROGRESS_TIMEOUT`, unless it is a node that reports
/// that it is still receiving them. Otherwise the next source is tried.
const PROGRESS_BYTES: usize = 64 << 10;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(45);
/// Additional time for the first bytes from a registry. A pull-through cache may download the whole
/// layer before it responds.
const FIRST_BYTES_EXTRA_TIME: Duration = Duration::from_mins(5);

/// After the lookup of a tag has failed, tasks use the node's image for this long without retrying.
const LOOKUP_PAUSE: Duration = Duration::from_secs(60);

pub type OnProgress = Arc<dyn Fn(Progress) + Send + Sync>;

/// Downloads images. Clones share all state.
#[derive(Clone)]
pub struct ImagePuller {
    shared: Arc<Shared>,
}

struct Shared {
    images: ImageStore,
    registry: Client,
    peers: Option<Arc<dyn PeerDialer>>,
    /// Selects the node or registry for each download. `None` until the agent has started.
    sources: watch::Sender<Option<Arc<dyn ImageSources>>>,
    /// Whether the machine is known to be in no swarm.
    is_standalone: AtomicBool,
    /// The images that this node must keep; `None` until the managers have sent the list.
    copies: watch::Sender<Option<Vec<ImageCopy>>>,
    /// One permit per name, because the tasks of a service start at the same time and need the same
    /// image.
    pulls: KeyedSemaphore<Reference>,
    /// The time of the last failed lookup, by image name or, if the whole registry does not
    /// respond, by its domain.
    unavailable: Mutex<BTreeMap<String, Instant>>,
    /// Recent searches that found no trusted signature: the time of each failure, and its error.
    refusals: Mutex<BTreeMap<Reference, (Instant, Untrusted)>>,
    /// Keys that verify the signatures of images for local containers and builds.
    local_keys: watch::Sender<Vec<TrustedKey>>,
    /// One permit per layer, because images share layers, and per image ID for [`Pull::finish`].
    digests: KeyedSemaphore<Digest>,
    /// [`DOWNLOADS_MAX`] permits for each registry or node.
    downloads: KeyedSemaphore<String>,
}

impl ImagePuller {
    /// Creates a puller. Without `peers`, it only uses registries.
    #[must_use]
    pub fn new(images: ImageStore, registry: Client, peers: Option<Arc<dyn PeerDialer>>) -> Self {
        Self {
            shared: Arc::new(Shared {
                images,
                registry,
                peers,
                sources: watch::Sender::default(),
                is_standalone: AtomicBool::default(),
                copies: watch::Sender::default(),
                pulls: KeyedSemaphore::new(1),
                unavailable: Mutex::default(),
                refusals: Mutex::default(),
                local_keys: watch::Sender::default(),
                digests: KeyedSemaphore::new(1),
                downloads: KeyedSemaphore::new(DOWNLOADS_MAX),
            }),
        }
    }

    #[must_use]
    pub fn registry(&self) -> &Client {
        &self.shared.registry
    }

    /// Sets the component that selects the sources of images. Downloads for tasks wait until it is
    /// set.
    pub fn set_sources(&self, sources: Arc<dyn ImageSources>) {
        self.shared.is_standalone.store(false, Ordering::Relaxed);
        self.shared.sources.send_replace(Some(sources));
    }

    /// Waits until the agent has started.
    async fn sources(&self) -> Arc<dyn ImageSources> {
        let mut receiver = self.shared.sources.subscribe();
        let current = receiver.wait_for(Option::is_some).await.expect("the puller owns the sender");
        Option::clone(&current).expect("the wait has ended with a value")
    }

    /// Makes sure that the node has the image of a task. A name with a digest is only downloaded if
    /// it is missing. A tag is looked up in the registry; if that fails or is slow, an image that
    /// the node already has under this tag is used.
    pub async fn prepare(&self, task: &Task) -> Result<(), PullError> {
        // Only a reference can be downloaded. An ID or an invalid name is checked later.
        let Ok(ImageName::Reference(name)) = task.spec.container.image.value() else {
            return Ok(());
        };
        // A deployer must not take the tag of a local image by deploying one of a registry.
        let untagged = task
            .spec
            .image_of_registry()
            .filter(|name| self.shared.images.is_local_tag(name))
            .and_then(|name| name.clone().with_digest(name.digest()?).ok());
        let name = untagged.as_ref().unwrap_or(name);
        let _pull = self.shared.pulls.acquire(name).await;
        let has_fallback = self.shared.images.find(name).is_some();
        if has_fallback && name.digest().is_some() {
            // The image may have been copied from another node by digest, without its tag.
            self.tag_copy(name).await;
            return Ok(());
        }
        if has_fallback && self.shared.is_unavailable(name) {
            return Ok(());
        }
        let lookup = if has_fallback { Lookup::Brief } else { Lookup::Patient };
        match self.pull_for(WantedImage::OfTask(task.id, name), lookup).await {
            Err(error) if has_fallback => {
                tracing::warn!(
                    image = %name,
                    error = %with_causes(&error),
                    "failed to look for a newer image, using the one on this node"
                );
                let unavailable = if error.is_registry_unavailable() {
                    name.domain().to_owned()
                } else {
                    name.canonical()
                };
                self.shared.unavailable().insert(unavailable, Instant::now());
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Makes sure that the node has an image that a container mounts.
    ///
    /// # Errors
    /// If the registry cannot provide the image, or it is invalid or cannot be stored.
    pub async fn prepare_mount(&self, task: &Task, image: &str) -> Result<(), PullError> {
        match image.parse() {
            Ok(ImageName::Reference(name)) if self.shared.images.find(&name).is_none() => {
                if task.is_local() {
                    return self.pull(&name, None, no_progress()).await.map(drop);
                }
                self.pull_other(task.id, &name.with_default_tag()).await.map(drop)
            }
            // Only a reference can be downloaded.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Downloads the image of restic: in a swarm, from other nodes or with the swarm's login.
    #[boxed::future]
    pub async fn pull_for_backups(&self, name: &Reference) -> Result<ImageId, PullError> {
        if self.shared.sources.borrow().is_none() {
            return self.pull(name, None, no_progress()).await;
        }
        self.pull_other(TaskId::generate(&mut OsRandom), name).await
    }

    async fn pull_other(&self, task: TaskId, name: &Reference) -> Result<ImageId, PullError> {
        let _pull = self.shared.pulls.acquire(name).await;
        Box::pin(self.pull_for(WantedImage::Other(task, name), Lookup::Patient)).await
    }

    /// Syncs images that no registry can return after a power failure, and announces their tags.
    pub async fn announce(&self, ids: &[ImageId]) -> Result<(), image::Error> {
        let store = self.shared.images.clone();
        tokio::join!(blocking(move || store.sync()), self.await_tags(ids)).0
    }

    /// Waits a moment until the managers know the new tags, so that the next deployment finds them.
    #[boxed::future]
    async fn await_tags(&self, ids: &[ImageId]) {
        let Some(sources) = self.shared.sources.borrow().clone() else { return };
        let store = self.shared.images.clone();
        let mut images = blocking(move || store.list()).await;
        images.retain(|image| {
            ids.contains(&image.id)
                && image.tags.iter().any(|tag| tag.origin != TagOrigin::Resolved)
        });
        sources.await_stored(&images.iter().map(node_image).collect::<Vec<_>>()).await;
    }

    /// Downloads an image from its registry, for a user of this node.
    ///
    /// # Errors
    /// If the registry cannot provide the image, or it is invalid or cannot be stored.
    pub async fn pull(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: OnProgress,
    ) -> Result<ImageId, PullError> {
        let name = name.clone().with_default_tag();
        let _pull = self.shared.pulls.acquire(&name).await;
        let id = self.pull_from_registry(&name, credentials, progress).await?;
        self.await_tags(&[id]).await;
        // Fetches a signature now, while the user's credentials are available. An error is ignored,
        // because the image is verified again when it is used.
        let no_index = None;
        drop(self.verify_local(&name.to_string(), id, no_index, credentials).await);
        Ok(id)
    }

    /// Downloads an image from the sources that the managers select.
    async fn pull_for(&self, image: WantedImage<'_>, lookup: Lookup) -> Result<ImageId, PullError> {
        let name = image.name();
        let sources = self.sources().await;
        let mut failed = BTreeSet::new();
        let mut from_node = None;
        loop {
            match sources.select(&image, &failed).await {
                ImageSource::Node { id, addr } => match self.pull_from_node(name, id, addr).await {
                    Ok(image_id) => return Ok(image_id),
                    // No other source can help.
                    Err(error) if error.is_of_own_disk() => {
                        sources.abandon(&image);
                        return Err(error);
                    }
                    Err(error) => {
                        let error = with_causes(&error);
                        tracing::info!(image = %name, %error, "failed to download image, trying another source");
                        failed.insert(id);
                        from_node = Some(error.to_string());
                    }
                },
                ImageSource::Registry { logins, lost_on } => {
                    let pulled = Box::pin(self.pull_with_logins(name, &logins, lookup)).await;
                    if pulled.is_err() {
                        // Other nodes may be waiting for this download.
                        sources.abandon(&image);
                    }
                    // `lost_on` lists the nodes that had the only copies of the image, if any.
                    return pulled
                        .map_err(|error| error.with_lost_copies(name, lost_on).after(from_node));
                }
            }
        }
    }

    async fn pull_from_node(
        &self,
        name: &Reference,
        node: NodeId,
        addr: IpAddr,
    ) -> Result<ImageId, PullError> {
        let failed = |reason: String| PullError::Node { node, reason };
        let digest = name.digest().and_then(|digest| digest.parse::<Digest>().ok());
        let (Some(image), Some(peers)) = (digest, &self.shared.peers) else {
            return Err(failed("the image has no digest".to_owned()));
        };
        let channel = peers.dial(node, addr).await.map_err(|error| {
            // `with_causes` takes an error without the bounds `Send` and `Sync`.
            let error: Box<dyn std::error::Error> = error;
            failed(with_causes(&*error).to_string())
        })?;
        let peer = Box::new(Peer::new(channel));
        let documents = response_of(node, timeout(PROGRESS_TIMEOUT, peer.documents(image)).await)?;
        let downloader = Downloader::Node { node, peer, image };
        self.receive(name, documents, &downloader, no_progress()).await
    }

    /// Receives the missing layers of an image, and adds it to the store.
    async fn receive(
        &self,
        name: &Reference,
        documents: Documents,
        downloader: &Downloader<'_>,
        progress: OnProgress,
    ) -> Result<ImageId, PullError> {
        let invalid = |source| PullError::Image { name: name.clone(), source };
        let id_digest = Digest::of(&documents.config);
        let images = self.shared.images.clone();
        let tag = name.clone();
        let pull = blocking(move || images.pull(documents, Some(&tag))).await;
        let visibility = match downloader {
            Downloader::Registry { visibility, .. } => *visibility,
            Downloader::Node { .. } => Visibility::Unknown,
        };
        let pull = Arc::new(pull.map_err(invalid)?.with_visibility(visibility));
        let receiving = stream::iter(pull.missing().into_iter().map(Ok));
        let received = receiving
            .try_for_each_concurrent(CONCURRENT_LAYERS_MAX, |layer| {
                self.receive_layer(name, &pull, layer, downloader, progress.clone())
            })
            .await;
        if let Err(PullError::Image { .. }) = &received {
            // The other layers of an invalid image are useless.
            let pull = pull.clone();
            blocking(move || pull.discard()).await;
        }
        received?;
        // Two pulls can receive the same image at once. The permit for the image ID makes them
        // finish one after the other, so only the first moves the layers into the store.
        let _finish = self.shared.digests.acquire(&id_digest).await;
        let id = blocking(move || pull.finish()).await.map_err(invalid)?;
        // The event of a pull has the name of the image in place of its ID.
        self.shared.images.report("pull", name, name);
        Ok(id)
    }

    async fn receive_layer(
        &self,
        name: &Reference,
        pull: &Arc<Pull>,
        layer: MissingLayer,
        downloader: &Downloader<'_>,
        progress: OnProgress,
    ) -> Result<(), PullError> {
        let _layer = self.shared.digests.acquire(&layer.diff_id).await;
        let _download = self.shared.downloads.acquire(&downloader.source_name()).await;
        // Another pull may have received it in the meantime.
        if !pull.missing().contains(&layer) {
            return Ok(());
        }
        let mut archive = downloader.open(&layer).await?;
        let received = store_layer(name, pull, &layer, &mut archive, progress.clone()).await;
        let is_damaged = received.as_ref().is_err_and(PullError::is_wrong_content);
        let Archive::Registry(download) = archive else { return received };
        // A second download can succeed if a mirror took part in the first, or if it was resumed.
        let can_retry = is_damaged && download.reject();
        if !can_retry {
            return received;
        }
        tracing::info!(image = %name, layer = %layer.diff_id, "layer is damaged, downloading it again");
        let mut archive = downloader.open(&layer).await?;
        store_layer(name, pull, &layer, &mut archive, progress).await
    }
}

impl Shared {
    /// Images and registries that were unavailable recently.
    fn unavailable(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut unavailable = self.unavailable.lock();
        unavailable.retain(|_, since| since.elapsed() < LOOKUP_PAUSE);
        unavailable
    }

    fn is_unavailable(&self, image: &Reference) -> bool {
        let unavailable = self.unavailable();
        unavailable.contains_key(image.domain()) || unavailable.contains_key(&image.canonical())
    }
}

fn no_progress() -> OnProgress {
    Arc::new(|_progress| {})
}

/// Describes an image for the managers, without the paths of its data.
#[must_use]
pub fn node_image(image: &ImageSummary) -> NodeImage {
    NodeImage {
        id: image.id.to_string(),
        names: image.names.iter().map(Reference::canonical).collect(),
        digests: image.digests.iter().map(ToString::to_string).collect(),
        signatures: image.signatures.try_into().unwrap_or(u32::MAX),
        tags: image.tags.clone(),
        created: image.created,
        visibility: image.visibility,
        volumes: vec![],
        data_variables: vec![],
    }
}

async fn store_layer(
    name: &Reference,
    pull: &Arc<Pull>,
    layer: &MissingLayer,
    archive: &mut Archive,
    progress: OnProgress,
) -> Result<(), PullError> {
    let source = match archive {
        Archive::Registry(_) => LayerSource::Registry,
        Archive::Node(..) => LayerSource::Node,
    };
    let pull = pull.clone();
    let layer = layer.clone();
    let receive = move |reader| pull.receive(&layer, source, reader, &mut |step| progress(step));
    store_with(name, archive, receive).await
}

/// Lets `store` read an archive while it is being downloaded.
async fn store_with<T: Send + 'static>(
    name: &Reference,
    archive: &mut Archive,
    store: impl FnOnce(chunks::ChunkReader) -> Result<T, image::Error> + Send + 'static,
) -> Result<T, PullError> {
    let (sender, reader) = chunks::channel();
    let storing = on_thread(move || store(reader));
    let mut window = RateWindow::new(Instant::now());
    if matches!(archive, Archive::Registry(_)) {
        // A later start extends the time limit of the first window.
        window.start += FIRST_BYTES_EXTRA_TIME;
    }
    // If the channel closes, `store` has ended, and its result is returned below.
    let downloaded = loop {
        match archive.timely_chunk(&mut window).await {
            Ok(Some(chunk)) => {
                let waits_since = Instant::now();
                if sender.send(Ok(chunk)).await.is_err() {
                    break Ok(());
                }
                // Time spent waiting for the disk does not count against the source.
                window.start += waits_since.elapsed();
            }
            Ok(None) => break Ok(()),
            Err(error) => {
                let failure = io::Error::other("the download has failed");
                // If `store` has ended already, it needs no error.
                drop(sender.send(Err(failure)).await);
                break Err(error);
            }
        }
    };
    // Ends the input of `store`.
    drop(sender);
    let stored = storing.await;
    downloaded?;
    stored.map_err(|source| PullError::Image { name: name.clone(), source })
}

/// Opens the downloads of an image's layers from the selected source.
enum Downloader<'a> {
    Registry {
        client: &'a Client,
        name: &'a Reference,
        credentials: Option<&'a Credentials>,
        visibility: Visibility,
    },
    Node {
        node: NodeId,
        peer: Box<Peer>,
        image: Digest,
    },
}

/// The archive of a layer that is being downloaded.
enum Archive {
    Registry(Box<Download>),
    Node(NodeId, Box<LayerStream>),
}

impl Downloader<'_> {
    fn source_name(&self) -> String {
        match self {
            Self::Registry { name, .. } => name.domain().to_owned(),
            Self::Node { node, .. } => node.to_string(),
        }
    }

    async fn open(&self, layer: &MissingLayer) -> Result<Archive, PullError> {
        match self {
            Self::Registry { client, name, credentials, .. } => {
                let download = client.download(name, &layer.descriptor, *credentials);
                Ok(Archive::Registry(Box::new(download)))
            }
            Self::Node { node, peer, image } => {
                let request = peer.layer(*image, layer.diff_id);
                let stream = response_of(*node, timeout(PROGRESS_TIMEOUT, request).await)?;
                Ok(Archive::Node(*node, Box::new(stream)))
            }
        }
    }
}

/// The response of another node, or its error. `Elapsed` means that it did not respond in time.
fn response_of<T>(node: NodeId, timed: Result<Result<T, Status>, Elapsed>) -> Result<T, PullError> {
    timed
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not respond")))
        .map_err(|status| node_error(node, &status))
}

/// The bytes that a source has sent since `start`. It must reach [`PROGRESS_BYTES`] within
/// [`PROGRESS_TIMEOUT`].
struct RateWindow {
    start: Instant,
    bytes: usize,
}

impl RateWindow {
    fn new(start: Instant) -> Self {
        Self { start, bytes: 0 }
    }

    /// Starts the next window if the source makes progress. With an empty chunk, another node
    /// reports that it waits for its own source. That node fails by itself if its source stalls.
    fn receive(&mut self, chunk: &Bytes, now: Instant) {
        self.bytes += chunk.len();
        if chunk.is_empty() || self.bytes >= PROGRESS_BYTES {
            *self = Self::new(now);
        }
    }
}

impl Archive {
    /// Like [`Self::chunk`], but fails if the source is too slow.
    async fn timely_chunk(&mut self, window: &mut RateWindow) -> Result<Option<Bytes>, PullError> {
        let end = window.start + PROGRESS_TIMEOUT;
        let chunk =
            tokio::time::timeout_at(end, self.chunk()).await.map_err(|_| PullError::Stalled)??;
        if let Some(chunk) = &chunk {
            window.receive(chunk, Instant::now());
        }
        Ok(chunk)
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, PullError> {
        match self {
            Self::Registry(download) => Ok(download.chunk().await?),
            Self::Node(node, stream) => {
                stream.chunk().await.map_err(|status| node_error(*node, &status))
            }
        }
    }
}

fn node_error(node: NodeId, status: &Status) -> PullError {
    PullError::Node { node, reason: status.message().to_owned() }
}

#[cfg(test)]
mod tests;
