//! Service for the images of this node.

use std::io::BufWriter;
use std::sync::Arc;

use failure::chain;
use futures::TryFutureExt as _;
use proto::daemon::images_server::Images as ImagesRpc;
use proto::daemon::{
    AddSignatureRequest, AddSignatureResponse, GetHistoryRequest, GetHistoryResponse, HistoryEntry,
    ImageSummary, ImportRequest, ImportResponse, InspectImageRequest, InspectImageResponse,
    LayerProgress, ListImagesRequest, ListImagesResponse, ListTagsRequest, ListTagsResponse,
    LoadAsRequest, LoadAsResponse, LoadRequest, LoadResponse, LoginRequest, LoginResponse,
    PruneImagesRequest, PruneImagesResponse, PullRequest, PullResponse, PulledImage, PushRequest,
    PushResponse, PushedLayer, RemoveImageRequest, RemoveImageResponse, SaveRequest, SaveResponse,
    TagImageRequest, TagImageResponse, VerifyImageRequest, VerifyImageResponse, load_response,
    pull_response, push_response,
};
use proto::rpc::{Responses, Streaming};
use registry::Credentials;
use signature::PublicKey;
use tokio::sync::mpsc;
use tonic::{Request, Status};
use types::Timestamp;
use types::deployer::Confinement;
use types::image::{Reference, ReferenceError};
use worker_api::images::{
    ImageId, Images, ImportChanges, NewSignature, Progress, Sender, chunk_channel,
};

use crate::chunks::{CHUNK_BYTES, ChunkWriter, feed_archive};
use crate::responder::{Responder, catch_panic};
use crate::service::{Reply, service};
use crate::{BuildingDeployers, status};

/// Names the operations of this service in the error after a panic.
const PANIC_SUBJECT: &str = "image";
/// Maximum number of responses that wait for the client.
const RESPONSES_MAX: usize = 16;

/// Serves the image store of this node.
pub struct ImagesService(State);

struct State {
    images: Images,
    deployers: BuildingDeployers,
    /// Runs pulls, pushes and saves.
    responder: Responder,
}

impl ImagesService {
    #[must_use]
    pub fn new(images: Images, deployers: BuildingDeployers) -> Self {
        Self(State { images, deployers, responder: Responder::new(PANIC_SUBJECT, RESPONSES_MAX) })
    }
}

service! {
    impl ImagesRpc for ImagesService;
    messages {
        pull(PullRequest) -> Responses<PullResponse>;
        push(PushRequest) -> Responses<PushResponse>;
        add_signature(AddSignatureRequest) -> AddSignatureResponse;
        verify(VerifyImageRequest) -> VerifyImageResponse;
        login(LoginRequest) -> LoginResponse;
        list_tags(ListTagsRequest) -> ListTagsResponse;
        tag(TagImageRequest) -> TagImageResponse;
        save(SaveRequest) -> Responses<SaveResponse>;
        get_history(GetHistoryRequest) -> GetHistoryResponse;
        prune(PruneImagesRequest) -> PruneImagesResponse;
        load(Streaming<LoadRequest>) -> LoadResponse;
        import(Streaming<ImportRequest>) -> ImportResponse;
        list(ListImagesRequest) -> ListImagesResponse;
        inspect(InspectImageRequest) -> InspectImageResponse;
        remove(RemoveImageRequest) -> RemoveImageResponse;
    }
    requests with metadata {
        load_as(Streaming<LoadAsRequest>) -> LoadAsResponse;
    }
}

async fn pull(state: &State, request: PullRequest) -> Reply<Responses<PullResponse>> {
    let name = parse_reference(&request.name)?;
    let credentials = parse_credentials(&request.credentials)?;
    let images = state.images.clone();
    Ok(state.responder.respond(|responses| async move {
        let on_progress = Arc::new(move |step: Progress| {
            if let Progress::Unpacking { layer, bytes } = step {
                let layer = layer.to_string();
                let response = pull_response::Response::Layer(LayerProgress { layer, bytes });
                // If a slow client has filled the queue, this progress message is dropped.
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

async fn push(state: &State, request: PushRequest) -> Reply<Responses<PushResponse>> {
    let name = parse_reference(&request.name)?;
    let credentials = parse_credentials(&request.credentials)?;
    let images = state.images.clone();
    // An unknown image fails the request itself, before any response.
    images.resolve(&name.canonical()).map_err(status::of)?;
    Ok(state.responder.respond(|responses| async move {
        let (layer_reports, mut pushed_layers) = mpsc::channel(1);
        let pushing = images.push(&name, credentials.as_ref(), layer_reports);
        let reporting = async {
            while let Some(layer) = pushed_layers.recv().await {
                let report = push_response::Response::Layer(PushedLayer {
                    digest: layer.digest.to_string(),
                    status: layer.status.to_owned(),
                });
                let response = PushResponse { response: Some(report) };
                // If the client has disconnected, the responder ends this task.
                drop(responses.send(Ok(response)).await);
            }
        };
        let (pushed, ()) = tokio::join!(pushing, reporting);
        let digest = pushed.map_err(status::of)?.digest.to_string();
        Ok(Some(PushResponse { response: Some(push_response::Response::Digest(digest)) }))
    }))
}

async fn add_signature(state: &State, request: AddSignatureRequest) -> Reply<AddSignatureResponse> {
    let signature = NewSignature {
        name: parse_reference(&request.name)?,
        signature: request.signature.and_then(|signature| signature.try_into().ok()),
        key: parse_public_key(&request.public_key)?,
        push: request.push,
    };
    let credentials = parse_credentials(&request.credentials)?;
    call_api(state.images.add_signature(signature, credentials.as_ref())).await?;
    Ok(AddSignatureResponse {})
}

async fn verify(state: &State, request: VerifyImageRequest) -> Reply<VerifyImageResponse> {
    let name = parse_reference(&request.name)?;
    let credentials = parse_credentials(&request.credentials)?;
    let keys: Vec<PublicKey> =
        request.public_keys.iter().map(|key| parse_public_key(key)).collect::<Result<_, _>>()?;
    let verified =
        call_api(state.images.verify(name, &keys, request.remote, credentials.as_ref())).await?;
    Ok(VerifyImageResponse { digest: verified.digest.to_string(), key_id: verified.key.id() })
}

async fn login(state: &State, request: LoginRequest) -> Reply<LoginResponse> {
    let credentials = parse_credentials(&request.credentials)?
        .ok_or_else(|| Status::invalid_argument("the request has no credentials"))?;
    let login = state.images.registry().login(&request.registry, &credentials).await;
    let to_store = login.map_err(registry_status)?;
    let json = serde_json::to_vec(&to_store).expect("credentials only contain strings");
    Ok(LoginResponse { credentials: json })
}

async fn list_tags(state: &State, request: ListTagsRequest) -> Reply<ListTagsResponse> {
    let name = parse_reference(&request.repository)?;
    let credentials = parse_credentials(&request.credentials)?;
    let tags = state.images.registry().tags(&name, credentials.as_ref()).await;
    Ok(ListTagsResponse { tags: tags.map_err(registry_status)? })
}

/// Converts an error of the registry client, which some RPCs call directly.
fn registry_status(error: registry::Error) -> Status {
    Status::unknown(chain(&error))
}

async fn tag(state: &State, request: TagImageRequest) -> Reply<TagImageResponse> {
    let name = parse_reference(&request.name)?;
    call_api(state.images.tag(request.key, name)).await?;
    Ok(TagImageResponse {})
}

async fn save(state: &State, request: SaveRequest) -> Reply<Responses<SaveResponse>> {
    let keys = request.keys;
    // An unknown image fails the request itself, before any response.
    for key in &keys {
        state.images.resolve(key).map_err(status::of)?;
    }
    Ok(state.responder.respond(|responses| {
        let message = |chunk| SaveResponse { chunk };
        let writer = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { responses, message });
        state.images.save(keys, writer).map_ok(|()| None).map_err(status::of)
    }))
}

async fn get_history(state: &State, request: GetHistoryRequest) -> Reply<GetHistoryResponse> {
    let history = call_api(state.images.history(request.key)).await?;
    let entries = history.into_iter().map(|entry| HistoryEntry {
        created: entry.created.0,
        created_by: entry.created_by,
        comment: entry.comment,
        size_bytes: entry.size_bytes,
    });
    Ok(GetHistoryResponse { entries: entries.collect() })
}

async fn prune(state: &State, request: PruneImagesRequest) -> Reply<PruneImagesResponse> {
    let PruneImagesRequest { all, ids } = request;
    // A request without IDs selects every image. `all` extends pruning to images with names.
    let is_selected = move |id: &ImageId| ids.is_empty() || ids.contains(&id.to_string());
    let (removed, reclaimed_bytes) = call_api(state.images.prune(all, is_selected)).await?;
    Ok(PruneImagesResponse {
        untagged: removed.untagged.iter().map(Reference::to_string).collect(),
        deleted: removed.deleted.iter().map(ImageId::to_string).collect(),
        reclaimed_bytes,
    })
}

async fn load(state: &State, messages: Streaming<LoadRequest>) -> Reply<LoadResponse> {
    let (feed, archive) = chunk_channel();
    let unpacking = call_api(state.images.load(archive));
    let feeding = feed_archive(feed, None, messages, |message| message.chunk);
    let (unpacked, ()) = tokio::join!(unpacking, feeding);
    let (loaded, skipped) = unpacked?;
    let warnings = skipped.iter().map(|reason| format!("skipped {reason}")).collect();
    let images = loaded.into_iter().map(|image| load_response::Loaded {
        id: image.id.to_string(),
        names: image.names.iter().map(Reference::to_string).collect(),
    });
    Ok(LoadResponse { images: images.collect(), warnings })
}

async fn load_as(
    state: &State,
    request: Request<Streaming<LoadAsRequest>>,
) -> Reply<LoadAsResponse> {
    let deployer = request.extensions().get::<Confinement>().cloned();
    let mut messages = request.into_inner();
    let first = messages.message().await?.ok_or_else(|| {
        Status::invalid_argument("the first message of a load must contain its name")
    })?;
    let name = parse_reference(&first.name)?;
    let (sender, turn) = match deployer {
        None => (Sender::Operator, None),
        Some(deployer) if deployer.stack_of_image(&name).is_some() => {
            (Sender::Deployer, Some(state.deployers.enqueue(&deployer)?.turn().await))
        }
        Some(deployer) => {
            return Err(Status::failed_precondition(format!(
                "this deployer cannot load an image as {name}: use --name localhost/STACK/NAME \
                 with one of the stacks {}",
                deployer.stacks.join(", ")
            )));
        }
    };
    let (feed, archive) = chunk_channel();
    let unpacking = call_api(state.images.load_as(archive, name, sender, turn));
    let feeding = feed_archive(feed, Some(first), messages, |message| message.chunk);
    let (unpacked, ()) = tokio::join!(unpacking, feeding);
    let (loaded, skipped) = unpacked?;
    let warnings = skipped.iter().map(|reason| format!("skipped {reason}")).collect();
    Ok(LoadAsResponse { id: loaded.id.to_string(), name: loaded.name.to_string(), warnings })
}

async fn import(state: &State, mut messages: Streaming<ImportRequest>) -> Reply<ImportResponse> {
    let first = messages.message().await?.ok_or_else(|| {
        Status::invalid_argument("the first message of an import must contain its name")
    })?;
    let name = (!first.name.is_empty()).then(|| parse_reference(&first.name)).transpose()?;
    let mut changes = ImportChanges {
        created: Timestamp::now(),
        message: first.message.clone(),
        ..ImportChanges::default()
    };
    for change in &first.changes {
        changes.config.apply(change).map_err(status::of)?;
    }
    let (feed, archive) = chunk_channel();
    let unpacking = call_api(state.images.import(archive, name, changes));
    let feeding = feed_archive(feed, Some(first), messages, |message| message.chunk);
    let (imported, ()) = tokio::join!(unpacking, feeding);
    Ok(ImportResponse { id: imported?.to_string() })
}

async fn list(state: &State, _: ListImagesRequest) -> Reply<ListImagesResponse> {
    let list = call_api(state.images.list()).await?;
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
    Ok(ListImagesResponse {
        images: images.collect(),
        disk_bytes: list.disk_bytes,
        reclaimable_bytes: list.reclaimable_bytes,
    })
}

async fn inspect(state: &State, request: InspectImageRequest) -> Reply<InspectImageResponse> {
    let mut copy = None;
    if request.searches_swarm {
        let tag = parse_reference(&request.key)?;
        copy = call_api(state.images.copy_tagged(&tag)).await?;
    }
    let key = copy.as_ref().map_or(request.key, ToString::to_string);
    let details = call_api(state.images.inspect(key)).await?;
    let json = serde_json::to_string(&details).map_err(|error| {
        Status::internal(format!("failed to encode the image as JSON: {error}"))
    })?;
    let manifests = call_api(state.images.pinnable_manifests(details.id)).await?;
    Ok(InspectImageResponse {
        json,
        swarm_digest: copy.and_then(|name| name.digest().map(str::to_owned)).unwrap_or_default(),
        tagged_at: state.images.origin(details.id).tagged_at.0,
        manifests: manifests.iter().map(ToString::to_string).collect(),
    })
}

async fn remove(state: &State, request: RemoveImageRequest) -> Reply<RemoveImageResponse> {
    let removed = call_api(state.images.remove(request.key, request.force)).await?;
    Ok(RemoveImageResponse {
        untagged: removed.untagged.iter().map(Reference::to_string).collect(),
        deleted: removed.deleted.iter().map(ImageId::to_string).collect(),
    })
}

/// Calls the API, and converts its error or panic.
async fn call_api<T>(
    work: impl Future<Output = Result<T, worker_api::Error>>,
) -> Result<T, Status> {
    catch_panic(PANIC_SUBJECT, work.map_err(status::of)).await
}

/// Parses registry credentials. A request without credentials has no bytes.
pub(crate) fn parse_credentials(json: &[u8]) -> Result<Option<Credentials>, Status> {
    if json.is_empty() {
        return Ok(None);
    }
    // The error of the parser is dropped, because it could quote a password.
    serde_json::from_slice(json)
        .map(Some)
        .map_err(|_| Status::invalid_argument("the registry credentials are malformed"))
}

fn parse_public_key(pem: &str) -> Result<PublicKey, Status> {
    pem.parse().map_err(|error| Status::invalid_argument(format!("invalid public key: {error}")))
}

fn parse_reference(name: &str) -> Result<Reference, Status> {
    name.parse().map_err(|error: ReferenceError| {
        Status::invalid_argument(format!("{name:?} is not an image name: {error}"))
    })
}
