//! Reads and writes the files of containers. The shim program serves each request in a new process.

use std::fs::File;
use std::io;
use std::process::Stdio;
use std::sync::Arc;

use files::failed_to;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Error;
use super::container::Container;
use crate::files::{FileDescription, FileError, FileMounts, FileRequest, MOUNTS_VARIABLE};
use crate::shim;

/// Maximum number of concurrent file requests on this node, each of which is a process.
const PROCESSES_MAX: usize = 256;
/// Maximum size in bytes of a chunk that [`FileTransfer::next`] returns.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Size of the pipes in bytes. Large pipes let the daemon and the process work at the same time.
const PIPE_BYTES: usize = 1 << 20;
/// Maximum size in bytes of the [`FileError`] that the process writes as JSON to standard error.
const ERROR_BYTES_MAX: u64 = 64 << 10;

static PROCESSES: Semaphore = Semaphore::const_new(PROCESSES_MAX);

/// A running [`FileRequest`]. Dropping it ends the request.
#[derive(Debug)]
pub struct FileTransfer {
    container_id: String,
    process: Child,
    _permit: SemaphorePermit<'static>,
}

impl Container {
    /// Sets the mounts that file requests see while the container does not run. By default, they
    /// see the mounts of its last run.
    #[must_use]
    pub fn with_mounts(mut self, mounts: FileMounts) -> Self {
        self.mounts = Some(Arc::new(mounts));
        self
    }

    /// Starts a request for the files of the container, whether it runs or not.
    pub fn transfer_files(&self, request: &FileRequest) -> Result<FileTransfer, Error> {
        let id = self.id().to_owned();
        let Ok(permit) = PROCESSES.try_acquire() else {
            let reason = format!("{PROCESSES_MAX} requests are in progress: try again later");
            let source = FileError::Refused(reason);
            return Err(Error::Files { id, source });
        };
        let is_write = matches!(request, FileRequest::Write { .. });
        let request_json = serde_json::to_string(request).expect("strings and bools always encode");
        let mut command = Command::from(self.shared().program.command(shim::FILES, self.dir()));
        if let Some(mounts) = &self.mounts {
            // This fails for a path that is not valid UTF-8.
            let mounts_json = serde_json::to_string::<FileMounts>(mounts)
                .map_err(io::Error::from)
                .map_err(failed_to("describe the mounts of", self.dir()))?;
            command.env(MOUNTS_VARIABLE, mounts_json);
        }
        let process = command
            .arg(request_json)
            .stdin(if is_write { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // A writing process is not killed: it removes incomplete files when its input ends.
            .kill_on_drop(!is_write)
            .spawn()
            .map_err(failed_to("start a process for the files in", self.dir()))?;
        if let Some(output) = &process.stdout {
            enlarge_pipe(output);
        }
        Ok(FileTransfer { container_id: id, process, _permit: permit })
    }

    /// Describes a file. Does not follow a symbolic link.
    pub async fn describe_file(&self, path: String) -> Result<FileDescription, Error> {
        let mut transfer = self.transfer_files(&FileRequest::Describe { path })?;
        let mut json = Vec::new();
        while let Some(chunk) = transfer.next().await? {
            json.extend(chunk);
        }
        serde_json::from_slice(&json).map_err(|error| Error::Files {
            id: self.id().to_owned(),
            source: FileError::Failed(format!("invalid description: {error}")),
        })
    }
}

impl FileTransfer {
    /// The input of the process, for blocking writes. The request is complete when it is closed.
    pub fn take_input(&mut self) -> io::Result<File> {
        let input =
            self.process.stdin.take().ok_or(io::ErrorKind::NotConnected)?.into_owned_fd()?;
        enlarge_pipe(&input);
        Ok(input.into())
    }

    /// The output of the process, for blocking reads. [`Self::finish`] fails if it is incomplete.
    pub fn take_output(&mut self) -> io::Result<File> {
        let output = self.process.stdout.take();
        Ok(output.ok_or(io::ErrorKind::NotConnected)?.into_owned_fd()?.into())
    }

    /// The next data of the response; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if let Some(output) = &mut self.process.stdout {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES_MAX);
            let result = output.read_buf(&mut chunk).await;
            let count = result.map_err(|error| self.failed(error.into()))?;
            if count > 0 {
                return Ok(Some(chunk));
            }
        }
        self.finish().await.map(|()| None)
    }

    /// Waits for the end of the request.
    pub async fn finish(&mut self) -> Result<(), Error> {
        drop(self.process.stdin.take());
        let mut stderr_bytes = Vec::new();
        if let Some(errors) = self.process.stderr.take() {
            let read = errors.take(ERROR_BYTES_MAX).read_to_end(&mut stderr_bytes).await;
            read.map_err(|error| self.failed(error.into()))?;
        }
        let status = self.process.wait().await.map_err(|error| self.failed(error.into()))?;
        if status.success() {
            return Ok(());
        }
        let error = serde_json::from_slice(&stderr_bytes).unwrap_or_else(|_| {
            let text = String::from_utf8_lossy(&stderr_bytes);
            FileError::Failed(format!("the process failed: {status} {text}"))
        });
        Err(self.failed(error))
    }

    fn failed(&self, source: FileError) -> Error {
        Error::Files { id: self.container_id.clone(), source }
    }
}

fn enlarge_pipe(pipe: impl std::os::fd::AsFd) {
    // A failure is ignored, because the default size is only slower.
    let _ = rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES);
}
