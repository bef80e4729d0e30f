//! Requests of a build to its client.

use std::{fmt, io};

use bytes::Bytes;
use dockerfile::{ReadPath, Warning};
use oci::Digest;
use registry::Credentials;
use runtime::ExecProcess;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use zeroize::Zeroizing;

/// The contents of files, in chunks. An error is a message for the user.
pub type FileChunks = mpsc::Receiver<Result<FileChunk, String>>;

/// The user of a build: provides files and secrets, and receives the progress. A *context* is a
/// directory of the user from which the build copies files. Errors are messages for the user.
#[boxed::future]
pub trait Client: Send + Sync + 'static {
    /// Lists the files of a context. The main context of the build has an empty name. The listing
    /// may omit what a build with the sources `paths` does not read.
    async fn list(&self, context: &str, paths: &[ReadPath]) -> Result<Listing, String>;

    /// Sends the content of the files with these indexes in the listing, in this order.
    async fn read(&self, context: &str, file_indexes: Vec<u32>) -> Result<FileChunks, String>;

    /// Returns a secret; `None` if there is none with this ID.
    async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String>;

    /// Returns the login for a registry that is missing from [`crate::BuildRequest::credentials`].
    async fn credentials(&self, _registry: &str) -> Result<Option<Credentials>, String> {
        Ok(None)
    }

    /// Receives an event. The build waits for a slow client, so that no event is lost.
    async fn report(&self, event: Event);

    /// Notifies the client of a Dockerfile that the node has found, so that it can quote its lines.
    async fn dockerfile(&self, _text: &[u8]) {}

    /// Whether the user has an SSH agent with this ID.
    async fn has_agent(&self, _id: &str) -> bool {
        false
    }

    /// Connects the program of a `RUN` step to an SSH agent, until one closes the connection.
    async fn forward_agent(&self, _id: &str, _program: UnixStream) {}

    /// Looks for a step by its cache key on other nodes, and sends their output of
    /// [`crate::Builder::write_step`] as one file. `None` or an empty file means that none has it.
    async fn find_step(&self, _key: Digest) -> Option<FileChunks> {
        None
    }

    /// Connects the user to a debugging shell in the files of a failed step, until the shell ends.
    async fn shell(&self, _shell: ExecProcess) {}
}

#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// Builds that read the same paths of an origin share a copy of them, in which only changed
    /// files are replaced. Empty if the context is not a directory.
    pub origin: String,
    /// Time before the files were read, in nanoseconds since the epoch.
    pub listed_at_ns: u64,
    /// Directories precede their files.
    pub files: Vec<ContextFile>,
    /// Paths that are not UTF-8, with replacement characters. No step can use these files.
    pub unlisted: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextFile {
    /// Relative to the context, without `.` and `..`.
    pub path: String,
    pub kind: FileKind,
    pub mode: u32,
    /// In nanoseconds since 1970, like `changed_ns`.
    pub modified_ns: u64,
    /// Time of the last change of content or metadata. Users cannot set it, unlike `modified_ns`.
    /// Zero if it is unknown: the file is always transferred then.
    pub changed_ns: u64,
    /// The inode number, which reveals hard links. Zero if it is unknown.
    pub inode: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    Directory,
    File { size: u64 },
    Symlink { target: String },
}

#[derive(Clone, Debug)]
pub struct FileChunk {
    /// Index of the file in the listing.
    pub file: u32,
    pub data: Bytes,
    pub is_last: bool,
}

/// Presents the chunks of a single file as a blocking [`io::Read`].
pub(crate) struct FileReader {
    chunks: FileChunks,
    unread: Bytes,
    has_last_chunk: bool,
}

impl FileReader {
    pub(crate) fn new(chunks: FileChunks) -> Self {
        Self { chunks, unread: Bytes::new(), has_last_chunk: false }
    }
}

impl io::Read for FileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !self.has_last_chunk {
            let chunk = self
                .chunks
                .blocking_recv()
                .ok_or(io::ErrorKind::ConnectionAborted)?
                .map_err(io::Error::other)?;
            self.unread = chunk.data;
            self.has_last_chunk = chunk.is_last;
        }
        let length = self.unread.len().min(into.len());
        into[..length].copy_from_slice(&self.unread.split_to(length));
        Ok(length)
    }
}

/// Progress of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A step has started or ended. The numbers are unique in a build, but have gaps.
    Step {
        number: u32,
        title: Title,
        state: StepState,
    },
    /// Output of a program in the step with the number `step`; `is_error` marks standard error.
    Output {
        step: u32,
        is_error: bool,
        bytes: Vec<u8>,
    },
    Warnings(Vec<Warning>),
}

/// The name of a step for users, such as `[build 2/3] RUN make`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Title {
    /// `None` unless the step is an instruction of the Dockerfile.
    pub position: Option<Position>,
    pub text: String,
}

/// The place of an instruction among the steps of its stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The stage's name, after the platform if there are several. `None` if both are single.
    pub stage: Option<String>,
    /// `FROM` has the number 1.
    pub number: usize,
    pub total: usize,
}

impl From<String> for Title {
    fn from(text: String) -> Self {
        Self { position: None, text }
    }
}

impl fmt::Display for Title {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        let Some(Position { stage, number, total }) = &self.position else {
            return f.write_str(text);
        };
        match stage {
            Some(stage) => write!(f, "[{stage} {number}/{total}] {text}"),
            None => write!(f, "[{number}/{total}] {text}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepState {
    Started,
    Completed,
    /// The result of an earlier build is used.
    Cached,
    Failed(String),
}
