//! The client of a build at the other end of a connection. The roles of gRPC are reversed: the node
//! sends its requests as `Response` messages, and the answers arrive as parts of the RPC's request.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::builds as wire;
use proto::builds::build_request::Request as Part;
use proto::builds::build_response::Response;
use proto::rpc::Streaming;
use runtime::ExecProcess;
use tokio::net::UnixStream;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};
use tonic::Status;
use worker_api::builds::{Client, Event, FILES_MAX, FileChunk, Listing, ReadPath};
use worker_api::images::Digest;
use zeroize::Zeroizing;

use super::agents::SshAgents;
use super::convert;
use super::shells::Shells;

/// Maximum number of received chunks of files that wait for the builder.
const CHUNKS_MAX: usize = 64;
/// Maximum total size of the paths in a build context, in bytes.
const PATHS_BYTES_MAX: usize = 256 << 20;
const STEP_FILE: u32 = 0;
/// Reasons for the end of a build, in which "it" is the client.
const UNEXPECTED: &str = "it sent something that was not requested";
const GONE: &str = "it has disconnected";

type Chunks = mpsc::Receiver<Result<FileChunk, String>>;
type AnswerSender<T> = oneshot::Sender<Result<T, String>>;

/// Sends the requests of a build, one at a time, and waits for the answers.
pub(super) struct RemoteClient {
    pub(super) responses: mpsc::Sender<Result<wire::BuildResponse, Status>>,
    /// Locked from a request until the end of its answer.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The unanswered request, with its lock of `turn`. The client answers it completely even if
    /// the build step that made it was canceled, so the lock stays here and not with that step.
    pending: Mutex<Option<(PendingRequest, OwnedMutexGuard<()>)>>,
    /// The SSH agents that the client offers.
    agent_ids: Vec<String>,
    agents: SshAgents,
    shells: Shells,
    /// Whether the client can look up the results of steps that the cache of this node lacks.
    can_find_steps: bool,
}

/// The kind of an unanswered request, with the channel for its answer.
enum PendingRequest {
    /// The files of a context. `listing` and `path_bytes` cover the parts received so far.
    Listing { listing: Listing, path_bytes: usize, done: AnswerSender<Listing> },
    /// The content of files. The answer ends with the file that has the number `last_file`.
    Content { chunks: mpsc::Sender<Result<FileChunk, String>>, last_file: u32 },
    /// The value of a secret, if the client has it.
    Secret(AnswerSender<Option<Zeroizing<Vec<u8>>>>),
}

impl RemoteClient {
    pub(super) fn new(
        responses: mpsc::Sender<Result<wire::BuildResponse, Status>>,
        start: &wire::Start,
        shells: Shells,
    ) -> Self {
        Self {
            responses,
            turn: Arc::default(),
            pending: Mutex::default(),
            agent_ids: start.agents.clone(),
            agents: SshAgents::default(),
            shells,
            can_find_steps: start.asks_for_steps,
        }
    }

    /// Ignores a failure to send, because the end of the connection also ends the build.
    pub(super) async fn send(&self, response: Response) {
        drop(self.responses.send(Ok(wire::BuildResponse { response: Some(response) })).await);
    }

    /// Reserves room first, so that a canceled caller never leaves an unsent request pending. If
    /// the connection is closed, `pending` is dropped, which ends the wait for the answer.
    async fn request(&self, request: Response, pending: PendingRequest) {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        if let Ok(permit) = self.responses.reserve().await {
            *self.pending.lock() = Some((pending, turn));
            permit.send(Ok(wire::BuildResponse { response: Some(request) }));
        }
    }

    async fn request_files(&self, request: Response, last_file: u32) -> Chunks {
        let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
        self.request(request, PendingRequest::Content { chunks, last_file }).await;
        receiver
    }

    /// Receives all answers. Returns the reason for the end of the connection.
    pub(super) async fn receive(&self, mut answers: Streaming<wire::BuildRequest>) -> String {
        loop {
            let part = match answers.message().await {
                Ok(Some(message)) => message.request,
                Ok(None) => return "it has closed the connection".to_owned(),
                Err(status) => return status.message().to_owned(),
            };
            if let Some(Part::Agent(data)) = part {
                self.agents.receive(data);
                continue;
            }
            let unanswered = self.pending.lock().take();
            let Some((pending, turn)) = unanswered else { return UNEXPECTED.to_owned() };
            match pending.answer(part).await {
                Ok(next) => *self.pending.lock() = next.map(|next| (next, turn)),
                Err(problem) => return problem,
            }
        }
    }
}

impl PendingRequest {
    /// Passes a part of an answer on, or drops it if its step was canceled. Returns `Some` while
    /// further parts must follow. An error ends the build.
    async fn answer(self, part: Option<Part>) -> Result<Option<Self>, String> {
        match (self, part) {
            (Self::Listing { done, .. }, Some(Part::Failure(reason))) => {
                drop(done.send(Err(reason)))
            }
            (Self::Content { chunks, .. }, Some(Part::Failure(reason))) => {
                drop(chunks.send(Err(reason)).await)
            }
            (Self::Secret(done), Some(Part::Failure(reason))) => drop(done.send(Err(reason))),
            (Self::Listing { mut listing, mut path_bytes, done }, Some(Part::Listing(part))) => {
                // `origin` identifies the client's directory. Only some parts have it and its time.
                if !part.origin.is_empty() {
                    listing.origin = part.origin;
                    listing.listed_at_ns = part.listed_at;
                }
                for file in part.files {
                    path_bytes += file.path.len() + file.link_target.len();
                    listing.files.push(convert::file_from_wire(file)?);
                }
                // `unlisted` has the paths of files whose names are not UTF-8.
                path_bytes += part.unlisted.iter().map(String::len).sum::<usize>();
                listing.unlisted.extend(part.unlisted);
                let file_count = listing.files.len() + listing.unlisted.len();
                if file_count > FILES_MAX || path_bytes > PATHS_BYTES_MAX {
                    return Err(format!(
                        "the context has more than {FILES_MAX} files or {PATHS_BYTES_MAX} bytes of \
                         paths: add a .dockerignore file"
                    ));
                }
                if !part.is_last {
                    return Ok(Some(Self::Listing { listing, path_bytes, done }));
                }
                drop(done.send(Ok(listing)));
            }
            (Self::Content { chunks, last_file }, Some(Part::Content(content))) => {
                let last_piece = content.parts.last();
                let is_complete =
                    last_piece.is_some_and(|piece| piece.is_last && piece.file == last_file);
                for piece in content.parts {
                    let chunk = FileChunk {
                        file: piece.file,
                        data: piece.data.into(),
                        is_last: piece.is_last,
                    };
                    drop(chunks.send(Ok(chunk)).await);
                }
                return Ok((!is_complete).then_some(Self::Content { chunks, last_file }));
            }
            (Self::Secret(done), Some(Part::Secret(secret))) => {
                drop(done.send(Ok(secret.exists.then(|| Zeroizing::new(secret.value)))));
            }
            _ => return Err(UNEXPECTED.to_owned()),
        }
        Ok(None)
    }
}

#[boxed::future]
impl Client for RemoteClient {
    async fn list(&self, context: &str, paths: &[ReadPath]) -> Result<Listing, String> {
        let (done, listing) = oneshot::channel();
        let pending = PendingRequest::Listing { listing: Listing::default(), path_bytes: 0, done };
        let context = context.to_owned();
        let paths = paths.iter().cloned().map(convert::path_to_wire).collect();
        self.request(Response::ListPaths(wire::ListPaths { context, paths }), pending).await;
        listing.await.unwrap_or_else(|_| Err(GONE.to_owned()))
    }

    async fn read(&self, context: &str, files: Vec<u32>) -> Result<Chunks, String> {
        let last_file = files.last().copied().unwrap_or_default();
        let context = context.to_owned();
        let request = Response::Read(wire::ReadFiles { context, files });
        Ok(self.request_files(request, last_file).await)
    }

    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        let (done, secret) = oneshot::channel();
        self.request(Response::Secret(id.to_owned()), PendingRequest::Secret(done)).await;
        secret.await.unwrap_or_else(|_| Err(GONE.to_owned()))
    }

    async fn report(&self, event: Event) {
        for response in convert::event_to_wire(event) {
            self.send(response).await;
        }
    }

    async fn dockerfile(&self, text: &[u8]) {
        self.send(Response::Dockerfile(text.to_vec())).await;
    }

    async fn has_agent(&self, id: &str) -> bool {
        self.agent_ids.iter().any(|known| known == id)
    }

    async fn forward_agent(&self, id: &str, program: UnixStream) {
        let send = |data| self.send(Response::Agent(data));
        self.agents.forward(id, program, send).await;
    }

    async fn find_step(&self, key: Digest) -> Option<Chunks> {
        if self.can_find_steps {
            Some(self.request_files(Response::FindStep(key.to_string()), STEP_FILE).await)
        } else {
            None
        }
    }

    async fn shell(&self, process: ExecProcess) {
        self.shells.offer(process, |shell_key| self.send(Response::Shell(shell_key))).await;
    }
}
