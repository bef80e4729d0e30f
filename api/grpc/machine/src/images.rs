//! Service for the images of this node.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use background::caught;
use bytes::Bytes;
use failure::chain;
use futures::TryFutureExt as _;
use proto::daemon::images_server::Images as Rpc;
use proto::daemon::{
    AddSignatureRequest, AddSignatureResponse, GetHistoryRequest, GetHistoryResponse, HistoryEntry,
    ImageSummary, ImportRequest, ImportResponse, InspectImageRequest, InspectImageResponse,
    LayerProgress, ListImagesRequest, ListImagesResponse, ListTagsRequest, ListTagsResponse,
    LoadRequest, LoadResponse, LoginRequest, LoginResponse, PruneImagesRequest,
    PruneImagesResponse, PullRequest, PullResponse, PulledImage, PushRequest, PushResponse,
    PushedLayer, RemoveImageRequest, RemoveImageResponse, SaveRequest, SaveResponse,
    TagImageRequest, TagImageResponse, VerifyImageRequest, VerifyImageResponse, load_response,
    pull_response, push_response,
};
use proto::rpc::{Responses, Streaming, streamed};
use registry::Credentials;
use signature::PublicKey;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status};
use types::Timestamp;
use types::image::{Reference, ReferenceError};
use worker_api::images::{ImageId, Images, ImportChanges, NewSignature, Progress, chunk_channel};

use crate::status;

/// Maximum number of responses that wait for the client.
const RESPONSES_MAX: usize = 16;
/// Size of a chunk of a saved archive in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of bytes of a layer between two progress messages.
const PROGRESS_BYTES: u64 = 4 << 20;

/// Serves the image store of this node.
pub struct ImagesService {
    images: Images,
    /// Pulls, pushes and saves, which end with their request.
    transfers: TaskTracker,
}

impl ImagesService {
    #[must_use]
    pub fn new(images: Images) -> Self {
        Self { images, transfers: TaskTracker::new() }
    }
}

/// Runs a transfer that sends responses until it returns the last one. It ends early if the client cancels
/// the request.
fn transfer<T: Send + 'static, F>(
    transfers: &TaskTracker,
    send: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
) -> Response<Responses<T>>
where
    F: Future<Output = Result<Option<T>, Status>> + Send + 'static,
{
    let (responses, stream) = mpsc::channel(RESPONSES_MAX);
    let transferring = or_panicked(send(responses.clone()));
    transfers.spawn(async move {
        let last = tokio::select! {
            last = transferring => last,
            () = responses.closed() => return,
        };
        if let Some(last) = last.transpose() {
            drop(responses.send(last).await);
        }
    });
    streamed(ReceiverStream::new(stream))
}

/// Calls the API, and converts its error.
async fn call<T>(work: impl Future<Output = Result<T, worker_api::Error>>) -> Result<T, Status> {
    or_panicked(work.map_err(status::of)).await
}

/// Turns a panic into an error for the client, which would otherwise mistake the end of the responses
/// for success.
async fn or_panicked<T>(work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let panicked = || Status::internal("the image operation panicked: see the daemon's log");
    caught(work).await.unwrap_or_else(|| Err(panicked()))
}

#[boxed::future]
impl Rpc for ImagesService {
    async fn pull(
        &self,
        request: Request<PullRequest>,
    ) -> Result<Response<Responses<PullResponse>>, Status> {
        let PullRequest { name, credentials } = request.into_inner();
        let name = reference(&name)?;
        let credentials = credentials_of(&credentials)?;
        let images = self.images.clone();
        Ok(transfer(&self.transfers, |responses| async move {
            let on_progress = Arc::new(move |step: Progress| {
                if let Progress::Unpacking { layer, bytes } = step
                    && bytes % PROGRESS_BYTES == 0
                {
                    let layer = layer.to_string();
                    let response = pull_response::Response::Layer(LayerProgress { layer, bytes });
                    // A slow client misses some progress.
                    drop(responses.try_send(Ok(PullResponse { response: Some(response) })));
                }
            });
            let pulled =
                images.pull(&name, credentials.as_ref(), on_progress).await.map_err(status::of)?;
            Ok(Some(PullResponse {
                response: Some(pull_response::Response::Image(PulledImage {
                    id: pulled.id.to_string(),
                    digest: pulled.digest,
                })),
            }))
        }))
    }

    async fn push(
        &self,
        request: Request<PushRequest>,
    ) -> Result<Response<Responses<PushResponse>>, Status> {
        let PushRequest { name, credentials } = request.into_inner();
        let name = reference(&name)?;
        let credentials = credentials_of(&credentials)?;
        let images = self.images.clone();
        // Reported at once.
        images.resolve(&name.canonical()).map_err(status::of)?;
        Ok(transfer(&self.transfers, |responses| async move {
            let (layers, mut pushed) = mpsc::channel(1);
            let pushing = images.push(&name, credentials.as_ref(), layers);
            let reporting = async {
                while let Some(layer) = pushed.recv().await {
                    let layer = push_response::Response::Layer(PushedLayer {
                        digest: layer.digest.to_string(),
                        status: layer.status.to_owned(),
                    });
                    let response = PushResponse { response: Some(layer) };
                    drop(responses.send(Ok(response)).await);
                }
            };
            let (pushed, ()) = tokio::join!(pushing, reporting);
            Ok(Some(PushResponse {
                response: Some(push_response::Response::Digest(
                    pushed.map_err(status::of)?.digest.to_string(),
                )),
            }))
        }))
    }

    async fn add_signature(
        &self,
        request: Request<AddSignatureRequest>,
    ) -> Result<Response<AddSignatureResponse>, Status> {
        let request = request.into_inner();
        let new = NewSignature {
            name: reference(&request.name)?,
            signature: request.signature.and_then(|signature| signature.try_into().ok()),
            key: public_key(&request.public_key)?,
            push: request.push,
        };
        let credentials = credentials_of(&request.credentials)?;
        call(self.images.add_signature(new, credentials.as_ref())).await?;
        Ok(Response::new(AddSignatureResponse {}))
    }

    async fn verify(
        &self,
        request: Request<VerifyImageRequest>,
    ) -> Result<Response<VerifyImageResponse>, Status> {
        let request = request.into_inner();
        let name = reference(&request.name)?;
        let credentials = credentials_of(&request.credentials)?;
        let keys: Vec<PublicKey> =
            request.public_keys.iter().map(|key| public_key(key)).collect::<Result<_, _>>()?;
        let verified =
            call(self.images.verify(name, &keys, request.remote, credentials.as_ref())).await?;
        Ok(Response::new(VerifyImageResponse {
            digest: verified.digest.to_string(),
            key_id: verified.key.id(),
        }))
    }

    async fn login(
        &self,
        request: Request<LoginRequest>,
    ) -> Result<Response<LoginResponse>, Status> {
        let request = request.into_inner();
        let credentials = credentials_of(&request.credentials)?
            .ok_or_else(|| Status::invalid_argument("the request has no credentials"))?;
        let checked = self
            .images
            .registry()
            .login(&request.registry, &credentials)
            .await
            .map_err(|error| Status::unknown(chain(&error)))?;
        Ok(Response::new(LoginResponse {
            credentials: serde_json::to_vec(&checked).expect("texts become JSON"),
        }))
    }

    async fn list_tags(
        &self,
        request: Request<ListTagsRequest>,
    ) -> Result<Response<ListTagsResponse>, Status> {
        let request = request.into_inner();
        let name = reference(&request.repository)?;
        let credentials = credentials_of(&request.credentials)?;
        let tags = self
            .images
            .registry()
            .tags(&name, credentials.as_ref())
            .await
            .map_err(|error| Status::unknown(chain(&error)))?;
        Ok(Response::new(ListTagsResponse { tags }))
    }

    async fn tag(
        &self,
        request: Request<TagImageRequest>,
    ) -> Result<Response<TagImageResponse>, Status> {
        let TagImageRequest { key, name } = request.into_inner();
        let name = reference(&name)?;
        call(self.images.tag(key, name)).await?;
        Ok(Response::new(TagImageResponse {}))
    }

    async fn save(
        &self,
        request: Request<SaveRequest>,
    ) -> Result<Response<Responses<SaveResponse>>, Status> {
        let keys = request.into_inner().keys;
        for key in &keys {
            self.images.resolve(key).map_err(status::of)?;
        }
        Ok(transfer(&self.transfers, |chunks| {
            let writer = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks));
            self.images.save(keys, writer).map_ok(|()| None).map_err(status::of)
        }))
    }

    async fn get_history(
        &self,
        request: Request<GetHistoryRequest>,
    ) -> Result<Response<GetHistoryResponse>, Status> {
        let key = request.into_inner().key;
        let entries = call(self.images.history(key)).await?.into_iter().map(|entry| HistoryEntry {
            created: entry.created.0,
            created_by: entry.created_by,
            comment: entry.comment,
            size_bytes: entry.size_bytes,
        });
        Ok(Response::new(GetHistoryResponse { entries: entries.collect() }))
    }

    async fn prune(
        &self,
        request: Request<PruneImagesRequest>,
    ) -> Result<Response<PruneImagesResponse>, Status> {
        let PruneImagesRequest { all, ids } = request.into_inner();
        let is_selected = move |id: &ImageId| ids.is_empty() || ids.contains(&id.to_string());
        let pruned = call(self.images.prune(all, is_selected));
        let (removed, reclaimed_bytes) = pruned.await?;
        Ok(Response::new(PruneImagesResponse {
            untagged: removed.untagged.iter().map(Reference::to_string).collect(),
            deleted: removed.deleted.iter().map(ImageId::to_string).collect(),
            reclaimed_bytes,
        }))
    }

    async fn load(
        &self,
        request: Request<Streaming<LoadRequest>>,
    ) -> Result<Response<LoadResponse>, Status> {
        let mut pieces = request.into_inner();
        let (feed, archive) = chunk_channel();
        let unpacking = call(self.images.load(archive));
        let feeding = async move {
            while let Some(piece) = pieces.message().await.transpose() {
                let piece = piece.map(|piece| piece.chunk);
                if feed.send(chunk(piece)).await.is_err() {
                    break;
                }
            }
        };
        let (loaded, ()) = tokio::join!(unpacking, feeding);
        let (loaded, skipped) = loaded?;
        let warnings = skipped.iter().map(|text| format!("skipped {text}")).collect();
        let images = loaded.into_iter().map(|image| load_response::Loaded {
            id: image.id.to_string(),
            names: image.names.iter().map(Reference::to_string).collect(),
        });
        Ok(Response::new(LoadResponse { images: images.collect(), warnings }))
    }

    async fn import(
        &self,
        request: Request<Streaming<ImportRequest>>,
    ) -> Result<Response<ImportResponse>, Status> {
        let mut pieces = request.into_inner();
        let first = pieces.message().await?.ok_or_else(|| {
            Status::invalid_argument("the first message of an import must contain its name")
        })?;
        let name = match first.name.as_str() {
            "" => None,
            name => Some(reference(name)?),
        };
        let mut changes = ImportChanges {
            created: Timestamp::now(),
            message: first.message.clone(),
            ..ImportChanges::default()
        };
        for change in &first.changes {
            changes.config.apply(change).map_err(status::of)?;
        }
        let (feed, archive) = chunk_channel();
        let unpacking = call(self.images.import(archive, name, changes));
        let feeding = async move {
            let mut next = Some(Ok(first));
            while let Some(piece) = next {
                let piece = piece.map(|piece| piece.chunk);
                if feed.send(chunk(piece)).await.is_err() {
                    break;
                }
                next = pieces.message().await.transpose();
            }
        };
        let (id, ()) = tokio::join!(unpacking, feeding);
        Ok(Response::new(ImportResponse { id: id?.to_string() }))
    }

    async fn list(
        &self,
        _: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        let list = call(self.images.list()).await?;
        let images = list.images.into_iter().map(|listed| {
            let image = listed.image;
            ImageSummary {
                id: image.id.to_string(),
                names: image.names.iter().map(Reference::to_string).collect(),
                created: image.created.0,
                size_bytes: image.size_bytes,
                digests: image.digests.iter().map(ToString::to_string).collect(),
                in_use: listed.containers > 0,
                labels: listed.labels,
            }
        });
        Ok(Response::new(ListImagesResponse {
            images: images.collect(),
            disk_bytes: list.disk_bytes,
            reclaimable_bytes: list.reclaimable_bytes,
        }))
    }

    async fn inspect(
        &self,
        request: Request<InspectImageRequest>,
    ) -> Result<Response<InspectImageResponse>, Status> {
        let key = request.into_inner().key;
        let details = call(self.images.inspect(key)).await?;
        let json = serde_json::to_string(&details).map_err(|error| {
            Status::internal(format!("failed to encode the image as JSON: {error}"))
        })?;
        Ok(Response::new(InspectImageResponse { json }))
    }

    async fn remove(
        &self,
        request: Request<RemoveImageRequest>,
    ) -> Result<Response<RemoveImageResponse>, Status> {
        let RemoveImageRequest { key, force } = request.into_inner();
        let removed = call(self.images.remove(key, force)).await?;
        Ok(Response::new(RemoveImageResponse {
            untagged: removed.untagged.iter().map(Reference::to_string).collect(),
            deleted: removed.deleted.iter().map(ImageId::to_string).collect(),
        }))
    }
}

/// A chunk of an archive. The partial archive of a disconnected client must not be accepted.
fn chunk(chunk: Result<Vec<u8>, Status>) -> io::Result<Bytes> {
    let chunk = chunk.map_err(|status| io::Error::other(status.message().to_owned()))?;
    Ok(chunk.into())
}

/// Sends an archive in chunks.
struct ChunkWriter(mpsc::Sender<Result<SaveResponse, Status>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = bytes.to_vec();
        let sent = self.0.blocking_send(Ok(SaveResponse { chunk }));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn credentials_of(json: &[u8]) -> Result<Option<Credentials>, Status> {
    if json.is_empty() {
        return Ok(None);
    }
    let credentials = serde_json::from_slice(json);
    credentials
        .map(Some)
        .map_err(|_| Status::invalid_argument("the registry credentials are malformed"))
}

fn public_key(pem: &str) -> Result<PublicKey, Status> {
    pem.parse().map_err(|error| Status::invalid_argument(format!("invalid public key: {error}")))
}

fn reference(name: &str) -> Result<Reference, Status> {
    name.parse().map_err(|error: ReferenceError| {
        Status::invalid_argument(format!("{name:?} is not an image name: {error}"))
    })
}

#[cfg(test)]
mod tests;
