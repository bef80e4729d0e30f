//! Transfers images between nodes: the service for other nodes, and its client.
//!
//! A node may only read an image for which the managers have given it a permission on the serving
//! node ([`ImagePermissions`]). The permission can arrive after the request, which waits for it.
//! The serving node may itself still be receiving the image: it then forwards each layer as it
//! arrives, and sends empty chunks while it waits, so that the client does not give up.
//!
//! ```text
//! client                          serving node
//! GetImage(digest)           ->   waits for the permission
//!                            <-   manifests, configuration, signatures
//! GetLayer(digest, diff ID)  ->   checks that the layer belongs to the image
//!                            <-   chunk, chunk, empty chunk, chunk, end of the stream
//! ```
//!
//! The client verifies the documents and the layers by their digests.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use background::on_thread;
use bytes::Bytes;
use image::{Documents, ImageStore, LayerReader, SIGNATURES_MAX};
use oci::Digest;
use parking_lot::Mutex;
use proto::images::image_transfer_client::ImageTransferClient;
use proto::images::image_transfer_server::ImageTransfer;
use proto::images::{GetImageRequest, GetImageResponse, GetLayerRequest, GetLayerResponse};
use proto::rpc::{Responses, Streaming, streamed};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use types::NodeId;
use types::trust::Signature;

use crate::limits::KeyedSemaphore;

/// Time limit for each wait of a request: for the managers' permission, for this node to start
/// pulling the image, and for a layer of an image that is not being pulled.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Maximum number of concurrent requests of one node for one image. Each uses a thread. The limit
/// is per image, so that an image that arrives here slowly does not delay requests for others.
const REQUESTS_MAX: usize = 4;
/// Maximum time to wait for a client that does not read its chunks. It is longer than the time
/// after which a client that receives nothing gives up.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between empty chunks, which tell a node that the layer is still arriving here.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a permission allows new downloads. Each served layer renews it. A removed node
/// keeps its permissions until they expire.
const PERMISSION_LIFETIME: Duration = Duration::from_secs(300);
/// Maximum number of permissions. At this limit, none is added or renewed until others expire.
const PERMISSIONS_MAX: usize = 10_000;
/// Maximum size of a chunk in bytes. On a slow link, the client would time out before a large one.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks that wait for the connection.
const CHUNKS_MAX: usize = 16;
/// Maximum size of all documents of an image in bytes.
const DOCUMENTS_BYTES_MAX: usize = 24 << 20;

/// Connects to other nodes of the cluster.
#[boxed::future]
pub trait PeerDialer: Send + Sync + 'static {
    /// Connects to the image service of a node, and verifies its identity.
    async fn dial(
        &self,
        node: NodeId,
        addr: std::net::IpAddr,
    ) -> Result<Channel, Box<dyn std::error::Error + Send + Sync>>;
}

/// The images that other nodes may read. Clones share all data.
#[derive(Clone, Default)]
pub struct ImagePermissions {
    /// When each node was last allowed to read each image.
    granted_at: Arc<Mutex<BTreeMap<(NodeId, Digest), Instant>>>,
    changed: Arc<Notify>,
}

impl ImagePermissions {
    pub fn allow(&self, node: NodeId, image: Digest) {
        let now = Instant::now();
        let mut granted_at = self.granted_at.lock();
        granted_at.retain(|_, time| now.duration_since(*time) < PERMISSION_LIFETIME);
        if granted_at.len() < PERMISSIONS_MAX {
            granted_at.insert((node, image), now);
        }
        drop(granted_at);
        self.changed.notify_waiters();
    }

    /// Waits for a permission, which can arrive after the request.
    async fn wait_for(&self, node: NodeId, image: Digest) -> Result<(), Status> {
        let allowed = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if self.is_allowed(node, image) {
                    return;
                }
                changed.await;
            }
        };
        tokio::time::timeout(WAIT_MAX, allowed).await.map_err(|_| {
            Status::permission_denied(format!("node {node} has no task that uses image {image}"))
        })
    }

    fn is_allowed(&self, node: NodeId, image: Digest) -> bool {
        let granted_at = self.granted_at.lock();
        granted_at.get(&(node, image)).is_some_and(|time| time.elapsed() < PERMISSION_LIFETIME)
    }
}

/// Serves the images of this node. The server must put the [`NodeId`] of the caller into the
/// extensions of each request.
#[derive(Clone)]
pub struct ImageTransferService {
    images: ImageStore,
    permissions: ImagePermissions,
    request_slots: Arc<KeyedSemaphore<(NodeId, Digest)>>,
    /// [`KEEPALIVE_INTERVAL`], except in tests.
    keepalive_interval: Duration,
}

impl ImageTransferService {
    #[must_use]
    pub fn new(images: ImageStore, permissions: ImagePermissions) -> Self {
        Self {
            images,
            permissions,
            request_slots: Arc::new(KeyedSemaphore::new(REQUESTS_MAX)),
            keepalive_interval: KEEPALIVE_INTERVAL,
        }
    }

    /// Authorizes a request and reads the image's documents. Also returns a slot, which counts the
    /// request against [`REQUESTS_MAX`] until it is dropped.
    async fn authorize_and_read(
        &self,
        node: NodeId,
        image: Digest,
    ) -> Result<(Arc<Documents>, OwnedSemaphorePermit), Status> {
        self.permissions.wait_for(node, image).await?;
        let slot = self.request_slots.acquire(&(node, image)).await;
        let images = self.images.clone();
        let documents = on_thread(move || images.documents(image, WAIT_MAX))
            .await
            .map_err(internal)?
            .ok_or_else(|| Status::not_found(format!("this node does not have image {image}")))?;
        Ok((documents, slot))
    }
}

#[boxed::future]
impl ImageTransfer for ImageTransferService {
    async fn get_image(
        &self,
        request: Request<GetImageRequest>,
    ) -> Result<Response<GetImageResponse>, Status> {
        let image = parse_digest(&request.get_ref().digest)?;
        // The slot is released at once, because the rest needs no thread.
        let (documents, _) = self.authorize_and_read(caller(&request)?, image).await?;
        let signatures = self.images.signatures_of_manifest(image);
        Ok(Response::new(GetImageResponse {
            signatures: signatures.iter().map(Into::into).collect(),
            manifests: documents.manifests.clone(),
            config: documents.config.clone(),
        }))
    }

    async fn get_layer(
        &self,
        request: Request<GetLayerRequest>,
    ) -> Result<Response<Responses<GetLayerResponse>>, Status> {
        let node = caller(&request)?;
        let image = parse_digest(&request.get_ref().image_digest)?;
        let (documents, slot) = self.authorize_and_read(node, image).await?;
        let layer = parse_digest(&request.get_ref().diff_id)?;
        if !documents.has_layer(layer) {
            return Err(Status::permission_denied(format!(
                "layer {layer} does not belong to the image"
            )));
        }
        let (chunks, stream) = mpsc::channel(CHUNKS_MAX);
        let sender = LayerSender {
            images: self.images.clone(),
            chunks,
            runtime: Handle::current(),
            keepalive_interval: self.keepalive_interval,
        };
        let permissions = self.permissions.clone();
        // The thread outlives this call. It ends with the layer, or when the node stops reading.
        drop(on_thread(move || {
            if let Err(status) = sender.send(image, layer) {
                // If the queue is full, the node has stopped reading and needs no error.
                drop(sender.chunks.try_send(Err(status)));
            }
            // The permission is renewed for the next layer, however long this layer has taken.
            permissions.allow(node, image);
            drop(slot);
        }));
        Ok(streamed(ReceiverStream::new(stream)))
    }
}

fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let node = request.extensions().get::<NodeId>().copied();
    node.ok_or_else(|| Status::permission_denied("the caller is not a node"))
}

/// Sends a layer to another node, also while it arrives here.
struct LayerSender {
    images: ImageStore,
    chunks: mpsc::Sender<Result<GetLayerResponse, Status>>,
    runtime: Handle,
    keepalive_interval: Duration,
}

impl LayerSender {
    fn send(&self, image: Digest, layer: Digest) -> Result<(), Status> {
        let mut archive = self.open(image, layer)?;
        loop {
            while !archive.wait_readable(self.keepalive_interval).map_err(internal)? {
                self.send_keepalive()?;
            }
            let mut chunk = vec![0; CHUNK_BYTES];
            let length = archive.read(&mut chunk).map_err(internal)?;
            chunk.truncate(length);
            if length == 0 {
                return Ok(());
            }
            self.send_chunk(chunk)?;
        }
    }

    /// Opens the archive of a layer. If this node is still receiving other layers of the image
    /// first, waits until the transfer of this layer starts.
    fn open(&self, image: Digest, layer: Digest) -> Result<LayerReader, Status> {
        let start = Instant::now();
        loop {
            // Checked first, so that a pull that ends during the wait gets one more attempt.
            let is_arriving = self.images.is_receiving(image);
            let opened = self.images.open_layer(layer, self.keepalive_interval);
            if let Some(archive) = opened.map_err(internal)? {
                return Ok(archive);
            }
            if !is_arriving && start.elapsed() >= WAIT_MAX {
                let reason = format!("this node does not have layer {layer}");
                return Err(Status::not_found(reason));
            }
            self.send_keepalive()?;
        }
    }

    fn send_keepalive(&self) -> Result<(), Status> {
        self.send_chunk(vec![])
    }

    fn send_chunk(&self, chunk: Vec<u8>) -> Result<(), Status> {
        let sending = self.chunks.send_timeout(Ok(GetLayerResponse { chunk }), SEND_TIMEOUT);
        let sent = self.runtime.block_on(sending);
        sent.map_err(|_| Status::deadline_exceeded("the node does not read the layer"))
    }
}

fn parse_digest(text: &str) -> Result<Digest, Status> {
    text.parse().map_err(|error: oci::InvalidDigest| Status::invalid_argument(error.to_string()))
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Client of the service on another node.
#[derive(Clone)]
pub(crate) struct Peer {
    client: ImageTransferClient,
}

impl Peer {
    pub(crate) fn new(channel: Channel) -> Self {
        let client = ImageTransferClient::new(channel);
        Self { client: client.max_decoding_message_size(DOCUMENTS_BYTES_MAX) }
    }

    async fn image(&self, image: Digest) -> Result<GetImageResponse, Status> {
        let digest = image.to_string();
        self.client.clone().get_image(GetImageRequest { digest }).await
    }

    /// The other node is not trusted: excess and malformed signatures are dropped.
    pub(crate) async fn signatures(&self, image: Digest) -> Result<Vec<Signature>, Status> {
        let signatures = self.image(image).await?.signatures.into_iter().take(SIGNATURES_MAX);
        Ok(signatures.filter_map(|signature| signature.try_into().ok()).collect())
    }

    pub(crate) async fn documents(&self, image: Digest) -> Result<Documents, Status> {
        let GetImageResponse { manifests, config, .. } = self.image(image).await?;
        if manifests.first().map(|bytes| Digest::of(bytes)) != Some(image) {
            return Err(Status::data_loss("the node returned another image"));
        }
        Ok(Documents { manifests, config })
    }

    pub(crate) async fn layer(&self, image: Digest, layer: Digest) -> Result<LayerStream, Status> {
        let request =
            GetLayerRequest { image_digest: image.to_string(), diff_id: layer.to_string() };
        self.client.clone().get_layer(request).await.map(LayerStream)
    }
}

/// The archive of a layer from another node.
pub(crate) struct LayerStream(Streaming<GetLayerResponse>);

impl LayerStream {
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let response = self.0.message().await?;
        Ok(response.map(|response| response.chunk.into()))
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;
    use tonic::Code;

    use super::*;

    fn request_of<T>(node: NodeId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(node);
        request
    }

    fn image_request(node: NodeId, image: Digest) -> Request<GetImageRequest> {
        request_of(node, GetImageRequest { digest: image.to_string() })
    }

    fn layer_request(node: NodeId, image: Digest, layer: Digest) -> Request<GetLayerRequest> {
        let image_digest = image.to_string();
        request_of(node, GetLayerRequest { image_digest, diff_id: layer.to_string() })
    }

    fn store(dir: &tempfile::TempDir) -> ImageStore {
        ImageStore::open(dir.path(), image::Options::default()).unwrap()
    }

    /// Imports an image, and returns the digest of its manifest.
    fn import_image(images: &ImageStore) -> Digest {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(3);
        archive.append_data(&mut header, "file", &b"abc"[..]).unwrap();
        let archive = archive.into_inner().unwrap();
        let changes = image::ImportChanges::default();
        let no_name = None;
        let id = images.import(&archive[..], no_name, changes, &mut |_progress| {}).unwrap();
        images.signed(&id).digests[0]
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_read_only_permitted_images() {
        if !test_machine::is_root_or_skip() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let images = store(&dir);
        let image = import_image(&images);
        let permissions = ImagePermissions::default();
        let service = ImageTransferService::new(images, permissions.clone());
        let node = NodeId::from_number(1);
        let other = NodeId::from_number(2);
        permissions.allow(other, image);
        permissions.allow(node, Digest::of(b"other"));
        let denied = service.get_image(image_request(node, image)).await;
        assert_eq!(denied.unwrap_err().code(), Code::PermissionDenied);
        permissions.allow(node, image);
        let documents = service.get_image(image_request(node, image)).await.unwrap();
        assert_eq!(Digest::of(&documents.get_ref().manifests[0]), image);
        let layer = Digest::of(b"a layer of another image");
        let denied = service.get_layer(layer_request(node, image, layer)).await;
        assert_eq!(denied.err().unwrap().code(), Code::PermissionDenied);
    }

    #[tokio::test]
    async fn nodes_read_slow_images_to_their_end() {
        if !test_machine::is_root_or_skip() {
            return;
        }
        // The serving node, with the store `images`, is itself still pulling from `source`.
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [source, images] = dirs.each_ref().map(store);
        let image = import_image(&source);
        let documents = source.documents(image, Duration::ZERO).unwrap().unwrap();
        let pull = images.pull(Documents::clone(&documents), None).unwrap();
        let missing = pull.missing().remove(0);

        let permissions = ImagePermissions::default();
        let mut service = ImageTransferService::new(images, permissions.clone());
        service.keepalive_interval = Duration::from_millis(1);
        let node = NodeId::from_number(1);
        permissions.allow(node, image);
        let request = layer_request(node, image, missing.diff_id);
        let mut chunks = service.get_layer(request).await.unwrap().into_inner();
        // Simulates that the permission expires during the download.
        permissions.granted_at.lock().clear();
        for _ in 0..3 {
            let keepalive = chunks.next().await.unwrap().unwrap();
            assert!(keepalive.chunk.is_empty(), "the layer has not arrived here");
        }
        let archive = source.open_layer(missing.diff_id, Duration::ZERO).unwrap().unwrap();
        let receiving = on_thread(move || {
            pull.receive(&missing, image::LayerSource::Node, archive, &mut |_| {})
        });
        let reading = async {
            let mut byte_count = 0;
            while let Some(chunk) = chunks.next().await {
                byte_count += chunk.unwrap().chunk.len();
            }
            byte_count
        };
        let (received, byte_count) = tokio::join!(receiving, reading);
        received.unwrap();
        assert!(byte_count > 0);
        // Serving the layer has renewed the permission.
        permissions.wait_for(node, image).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_limited_per_node_and_image() {
        let dir = tempfile::tempdir().unwrap();
        let images = store(&dir);
        let service = ImageTransferService::new(images, ImagePermissions::default());
        let node = NodeId::from_number(1);
        let other = NodeId::from_number(2);
        let image = Digest::of(b"image");
        let other_image = Digest::of(b"other");
        let requests = &service.request_slots;
        let mut served = Vec::new();
        for _ in 0..REQUESTS_MAX {
            served.push(requests.acquire(&(node, image)).await);
        }
        let next = tokio::time::timeout(WAIT_MAX, requests.acquire(&(node, image))).await;
        assert!(next.is_err(), "the node has to wait");
        // Other nodes and other images are not blocked, and a finished request frees a permit.
        drop(requests.acquire(&(other, image)).await);
        drop(requests.acquire(&(node, other_image)).await);
        served.pop();
        drop(requests.acquire(&(node, image)).await);
    }
}
