//! Answers the questions of the node that builds: for files, secrets and cached steps. On the wire,
//! a question is a `Response` and an answer is a `Request`, because this client has begun the call.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use dockerfile::{Ignore, ReadPath};
use proto::builds as wire;
use proto::builds::build_request::Request;
use proto::builds::build_response::Response;
use proto::builds::builds_client::BuildsClient;
use rustix::fs::{Mode, OFlags};
use tokio::sync::mpsc;

use super::caches::CacheSource;
use super::context::{self, Archive, BuildFiles, Listed, Source};
use super::inputs::{Reading, Sent};
use super::options::Secret;
use super::private::Consents;
use super::{Build, send};
use crate::outgoing::{PrivateFiles, Verdict};

/// Maximum size of the files in a message. Larger messages do not stay in the processor's cache.
const CONTENT_BYTES_MAX: usize = 120 << 10;
/// Maximum number of files in one message, of a listing or of contents.
const MESSAGE_FILES_MAX: usize = 2000;
/// The name of the context that is the argument of `build`, unlike those of `--build-context`.
const MAIN_CONTEXT: &str = "";
/// An archive or a cached step is sent as a context with a single file, which has this number.
const ONLY_FILE: u32 = 0;

/// The rules for the files that are listed, besides the paths that the node names.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) private: PrivateFiles,
    pub(super) consents: Consents,
    /// The lines about private files, which would otherwise vanish among the progress.
    pub(super) notes: RefCell<BTreeSet<String>>,
    /// The questions that have ended the build.
    pub(super) questions: RefCell<BTreeSet<String>>,
    /// The listings for the paths that the node has named.
    pub(super) sent: RefCell<Vec<Sent>>,
}

impl Selection {
    /// Removes the private files from a listing. Fails if one needs the consent of the user.
    fn sift(
        &self,
        directory: &Path,
        paths: &[ReadPath],
        listed: &mut Listed,
    ) -> Result<(), String> {
        let mut notes = self.notes.borrow_mut();
        let mut questions = self.questions.borrow_mut();
        for verdict in self.private.sift(directory, paths, listed) {
            match verdict {
                Verdict::Warn(warning) => notes.extend([format!("warning: {warning}")]),
                Verdict::Omit(line) => notes.extend([line]),
                Verdict::Ask(text) if !self.consents.has(&text) => questions.extend([text]),
                Verdict::Ask(_) | Verdict::Send => {}
            }
        }
        if questions.is_empty() { Ok(()) } else { Err("a private file needs consent".to_owned()) }
    }
}

/// The path and the ignore patterns of each context that is a directory, by the context's name.
pub(super) type Directories = BTreeMap<String, (PathBuf, Ignore)>;

pub(super) fn directories(files: &BuildFiles, build: &Build) -> Result<Directories, Error> {
    let mut directories = BTreeMap::new();
    if let Source::Directory(path) = &files.source {
        directories.insert(MAIN_CONTEXT.to_owned(), (path.clone(), files.ignore.clone()));
    }
    for named in &build.build_context {
        if let Some(path) = named.directory() {
            let (ignore, _text) = context::read_ignore(&path.join(context::IGNORE_FILE))?;
            directories.insert(named.name.clone(), (path, ignore));
        }
    }
    Ok(directories)
}

/// The files and secrets of the user. The node gets nothing that the command does not name.
pub(super) struct Answers<'a> {
    selection: &'a Selection,
    requests: mpsc::Sender<wire::BuildRequest>,
    directories: Directories,
    /// The main context if it is an archive, and the archives of `--cache-from` by their paths.
    archives: BTreeMap<String, Archive>,
    listings_by_context: BTreeMap<String, Arc<Listed>>,
    secrets: Vec<Secret>,
    /// The names and clients of other nodes whose cache is used.
    cache_nodes: Vec<(String, BuildsClient)>,
}

impl<'a> Answers<'a> {
    pub(super) fn new(
        requests: mpsc::Sender<wire::BuildRequest>,
        connection: &Connection,
        files: &BuildFiles,
        build: &Build,
        selection: &'a Selection,
    ) -> Result<Self, Error> {
        let directories = directories(files, build)?;
        let mut archives = BTreeMap::new();
        let mut cache_nodes = Vec::new();
        if let Source::Archive(archive) = &files.source {
            archives.insert(MAIN_CONTEXT.to_owned(), archive.clone());
        }
        for source in &build.cache_from {
            match source {
                CacheSource::Archive(path) => {
                    archives.insert(path.display().to_string(), Archive::File(path.clone()));
                }
                CacheSource::Node(name) => {
                    cache_nodes.push((name.clone(), connection.builds(Some(name))?))
                }
                CacheSource::Image(_) => {}
            }
        }
        Ok(Self {
            selection,
            requests,
            directories,
            archives,
            listings_by_context: BTreeMap::new(),
            secrets: build.secret.clone(),
            cache_nodes,
        })
    }

    /// Answers each question in turn. Never returns: the caller drops it when the build ends.
    pub(super) async fn run(mut self, mut questions: mpsc::Receiver<Response>) -> Infallible {
        while let Some(question) = questions.recv().await {
            let answered = match question {
                Response::ListPaths(wire::ListPaths { context, paths }) => {
                    self.list(&context, &Vec::from_iter(paths.into_iter().map(from_wire))).await
                }
                Response::Read(read) => self.read(read).await,
                Response::Secret(id) => self.secret(&id).await,
                Response::FindStep(key) => self.find_step(key).await,
                // The caller handles all responses that are not questions.
                _ => Ok(()),
            };
            if let Err(reason) = answered {
                self.send(Request::Failure(reason)).await;
            }
        }
        std::future::pending().await
    }

    async fn send(&self, request: Request) {
        send(&self.requests, request).await;
    }

    /// Relays the cached result of the step with this cache key from the first node that has it, as
    /// one file. The file is empty if no node has it. A node that fails is not used again.
    async fn find_step(&mut self, key: String) -> Result<(), String> {
        let content = |part| Request::Content(wire::Content { parts: vec![part] });
        for index in 0..self.cache_nodes.len() {
            let (name, client) = self.cache_nodes[index].clone();
            let mut is_found = false;
            let copying = async {
                let request = wire::ReadStepRequest { key: key.clone() };
                let mut parts = client.read_step(request).await?;
                while let Some(part) = parts.message().await? {
                    is_found = true;
                    let relayed = wire::Part { file: ONLY_FILE, data: part.data, is_last: false };
                    self.send(content(relayed)).await;
                }
                Ok::<_, tonic::Status>(())
            };
            if let Err(status) = copying.await {
                output::note(format_args!("warning: cache of node {name}: {}", status.message()));
                self.cache_nodes.remove(index);
                return Err(status.message().to_owned());
            }
            if is_found {
                break;
            }
        }
        self.send(content(wire::Part { file: ONLY_FILE, data: Vec::new(), is_last: true })).await;
        Ok(())
    }

    /// `paths` are the sources that the build reads.
    async fn list(&mut self, context: &str, paths: &[ReadPath]) -> Result<(), String> {
        let mut listed = match self.directories.get(context) {
            Some((directory, ignore)) => {
                let directory = directory.clone();
                let ignore = ignore.clone();
                let listing = background::blocking(move || context::list(&directory, &ignore));
                listing.await.map_err(|error| error.to_string())?
            }
            None => Listed::default(),
        };
        // `unlisted` has the paths that are not UTF-8.
        if let Some(path) = listed.unlisted.first() {
            output::note(format_args!(
                "warning: files whose names are not UTF-8 are not sent, such as {path}"
            ));
        }
        listed.narrow(paths);
        if let Some((directory, _ignore)) = self.directories.get(context) {
            self.selection.sift(directory, paths, &mut listed)?;
        }
        let mut file_batches = listed.files.chunks(MESSAGE_FILES_MAX).peekable();
        let mut unlisted_batches = listed.unlisted.chunks(MESSAGE_FILES_MAX).peekable();
        loop {
            let files = file_batches.next().unwrap_or_default().to_vec();
            let unlisted = unlisted_batches.next().unwrap_or_default().to_vec();
            let is_last = file_batches.peek().is_none() && unlisted_batches.peek().is_none();
            let part = wire::Listing {
                origin: listed.origin.clone(),
                listed_at: listed.listed_at_ns,
                files,
                is_last,
                unlisted,
            };
            self.send(Request::Listing(part)).await;
            if is_last {
                break;
            }
        }
        let shared = Arc::new(listed);
        self.selection.sent.borrow_mut().push((Reading::new(context, paths), Arc::clone(&shared)));
        self.listings_by_context.insert(context.to_owned(), shared);
        Ok(())
    }

    /// Sends the contents of files. Each number is an index into the last listing of the context.
    async fn read(&self, read: wire::ReadFiles) -> Result<(), String> {
        let mut sender =
            PartSender { requests: self.requests.clone(), parts: Vec::new(), queued_bytes: 0 };
        let archive = self.archives.get(&read.context).cloned();
        let directory = self.directories.get(&read.context).map(|(path, _)| path.clone());
        let listing = self.listings_by_context.get(&read.context).cloned();
        let sending = move || {
            if let Some(archive) = archive {
                let content = archive.open().map_err(|error| failure::chain(&error))?;
                sender.add(ONLY_FILE, content).map_err(|error| error.to_string())?;
            } else {
                let (directory, listed) = directory.zip(listing).ok_or("unknown context")?;
                for number in read.files {
                    let listed_file = listed.files.get(number as usize).ok_or("unknown file")?;
                    let path = directory.join(&listed_file.path);
                    let added = open(&path).and_then(|file| sender.add(number, file));
                    added.map_err(|error| format!("{}: {error}", path.display()))?;
                }
            }
            sender.flush().map_err(|error| error.to_string())
        };
        background::blocking(sending).await
    }

    async fn secret(&self, id: &str) -> Result<(), String> {
        let secret = self.secrets.iter().find(|secret| secret.id == id);
        let value = secret.map(Secret::read).transpose().map_err(|error| error.to_string())?;
        self.send(Request::Secret(wire::Secret {
            exists: value.is_some(),
            value: value.map(|value| value.to_vec()).unwrap_or_default(),
        }))
        .await;
        Ok(())
    }
}

fn from_wire(wire::ReadPath { path, excluded, is_recursive }: wire::ReadPath) -> ReadPath {
    ReadPath { path, excluded, is_recursive }
}

/// Opens a file of a context without following a symbolic link, which could lead out of it.
pub(super) fn open(path: &Path) -> std::io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Packs the contents of files into messages of similar size, and sends them. Its methods block.
struct PartSender {
    requests: mpsc::Sender<wire::BuildRequest>,
    parts: Vec<wire::Part>,
    queued_bytes: usize,
}

impl PartSender {
    fn add(&mut self, file: u32, mut content: impl Read) -> std::io::Result<()> {
        loop {
            let room = CONTENT_BYTES_MAX - self.queued_bytes;
            let mut data = Vec::with_capacity(room);
            // A file that exactly fills the message ends with an empty part in the next one.
            let is_last = content.by_ref().take(room as u64).read_to_end(&mut data)? < room;
            data.shrink_to_fit();
            self.queued_bytes += data.len();
            self.parts.push(wire::Part { file, data, is_last });
            if self.queued_bytes >= CONTENT_BYTES_MAX || self.parts.len() >= MESSAGE_FILES_MAX {
                self.flush()?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        if self.parts.is_empty() {
            return Ok(());
        }
        self.queued_bytes = 0;
        let parts = std::mem::take(&mut self.parts);
        let request = Some(Request::Content(wire::Content { parts }));
        let sent = self.requests.blocking_send(wire::BuildRequest { request });
        sent.map_err(|_| std::io::Error::other("the daemon has ended the build"))
    }
}
