//! Implements the builder's trait [`Client`] with an uploaded archive or with a BuildKit *session*,
//! the gRPC connection on which a client offers its files and secrets.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockerfile::Ignore;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use registry::Credentials;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use worker_api::builds::{Client, Event, FileChunk, Listing, ReadPath};
use zeroize::Zeroizing;

use super::directory::{Directory, text_of};
use super::options::MAIN_CONTEXT;
use super::session::Session;
use crate::upload::next_chunk;

/// Maximum number of received chunks that wait for the builder.
const CHUNKS_MAX: usize = 256;
pub(super) const IGNORE_FILE: &str = ".dockerignore";

/// The chunks of a tar archive with the files of a build context.
pub(crate) type Archive = BoxStream<'static, Result<Bytes, String>>;

/// The client that has requested a build. In the error messages, "it" refers to this client.
pub(super) struct Caller {
    /// `None` for a client that only sends an archive.
    pub(super) session: Option<Session>,
    /// For each context, the name under which the session offers its directory.
    pub(super) directories: BTreeMap<String, String>,
    /// The text of the main context's `.dockerignore` file.
    pub(super) main_ignore_text: String,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The uploaded context, until the builder reads it.
    pub(super) archive: Option<Archive>,
    /// The text of the Dockerfile, from which clients print excerpts with an error.
    pub(super) dockerfile: Vec<u8>,
    /// The directories that were listed but not yet read, by context name.
    listed: BTreeMap<String, Directory>,
    transfers: JoinSet<()>,
}

#[boxed::future]
impl Client for Caller {
    async fn list(&self, context: &str, paths: &[ReadPath]) -> Result<Listing, String> {
        let missing = || format!("it has no context {context:?}");
        let session = self.session.as_ref().ok_or_else(missing)?;
        let directory_name = self.directories.get(context).ok_or_else(missing)?;
        let ignore = match context {
            MAIN_CONTEXT => self.main_ignore_text.clone(),
            _ => text_or_empty(Directory::read_file(session, directory_name, IGNORE_FILE).await?),
        };
        let patterns = Ignore::client_patterns(&ignore);
        // BuildKit's file transfer takes its filters from these gRPC metadata keys.
        let excluded = patterns.iter().map(|pattern| ("exclude-patterns", pattern.as_str()));
        // Without this filter, the client lists all files, and the builder selects among them.
        let plain_paths: Option<Vec<String>> = paths.iter().map(plain_path).collect();
        let followed = plain_paths.iter().flatten().map(|path| ("followpaths", path.as_str()));
        let headers: Vec<_> = excluded.chain(followed).collect();
        let (directory, files) = Directory::list(session, directory_name, &headers).await?;
        self.state.lock().listed.insert(context.to_owned(), directory);
        // All clients share an origin, because the builder compares the content of their files.
        Ok(Listing { files, origin: format!("BuildKit {context}"), ..Listing::default() })
    }

    async fn read(
        &self,
        context: &str,
        files: Vec<u32>,
    ) -> Result<mpsc::Receiver<Result<FileChunk, String>>, String> {
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        let mut state = self.state.lock();
        if let Some(directory) = state.listed.remove(context) {
            state.transfers.spawn(async move {
                if let Err(error) = directory.read(files, &sender).await {
                    drop(sender.send(Err(error)).await); // The build may have ended.
                }
            });
        } else {
            // A context that was never listed is the uploaded archive.
            let archive = state.archive.take().ok_or("it has no archive")?;
            state.transfers.spawn(send_archive(archive, sender));
        }
        Ok(receiver)
    }

    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        let Some(session) = &self.session else { return Ok(None) };
        let secret = session.secret(id).await.map_err(|status| text_of(&status))?;
        Ok(secret.map(Zeroizing::new))
    }

    async fn credentials(&self, registry: &str) -> Result<Option<Credentials>, String> {
        let Some(session) = &self.session else { return Ok(None) };
        session.credentials(registry).await.map_err(|status| text_of(&status))
    }

    async fn report(&self, event: Event) {
        // The build continues even if the client no longer reads its progress.
        drop(self.events.send(event).await);
    }

    async fn dockerfile(&self, text: &[u8]) {
        self.state.lock().dockerfile = text.to_vec();
    }

    async fn has_agent(&self, id: &str) -> bool {
        let Some(session) = &self.session else { return false };
        session.has_agent(id).await
    }

    async fn forward_agent(&self, id: &str, step_socket: UnixStream) {
        let Some(session) = &self.session else { return };
        // An error closes the socket of the SSH client in the step, which then reports it.
        drop(session.forward_agent(id, step_socket).await);
    }
}

/// A source as a filter for the client; `None` if it is the whole context, or if the client could
/// understand it differently. Clients and the builder only agree on the wildcards `*` and `?`.
fn plain_path(ReadPath { path, .. }: &ReadPath) -> Option<String> {
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    let is_below_root = !names.is_empty() && !names.contains(&"..");
    let is_ambiguous =
        path.contains("**") || path.contains(['[', '\\', '!']) || path.trim() != path;
    (is_below_root && !is_ambiguous).then(|| names.join("/"))
}

/// Passes an archive to the builder as the only file, with index 0. An empty chunk marks its end.
async fn send_archive(archive: Archive, chunks: mpsc::Sender<Result<FileChunk, String>>) {
    let mut archive = archive.fuse();
    loop {
        let received = next_chunk(&mut archive).await;
        let chunk = received.map(|data| FileChunk { file: 0, is_last: data.is_empty(), data });
        let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
        if chunks.send(chunk).await.is_err() || !has_more {
            return;
        }
    }
}

pub(super) fn text_or_empty(bytes: Option<Vec<u8>>) -> String {
    types::text_file::decode(&bytes.unwrap_or_default()).into_owned()
}
