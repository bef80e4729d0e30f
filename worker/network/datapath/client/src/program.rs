//! The datapath program.

use crate::Error;
use fd_socket::{ProgramSource, SealedProgram};
use sha2::{Digest, Sha256};
use std::fmt::Write as _;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Name of the executable file, and of the process.
const FILE_NAME: &str = "swarm-datapath";

/// Length of the digest that identifies a release, in bytes.
const RELEASE_BYTES: usize = 8;

#[derive(Debug)]
pub(crate) struct Program {
    copy: SealedProgram,
    release: String,
}

impl Program {
    /// Copies the program. Blocks for a few milliseconds.
    pub(crate) fn load(source: &ProgramSource) -> Result<Self, Error> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::Load { path, source }
        };
        let path = source.path(FILE_NAME);
        let path = path.map_err(failed(Path::new("/proc/self/exe")))?;
        let load = || -> io::Result<Self> {
            let copy = SealedProgram::copy(FILE_NAME, &path)?;
            let mut release = String::new();
            for byte in &Sha256::digest(std::fs::read(copy.path())?)[..RELEASE_BYTES] {
                let _ = write!(release, "{byte:02x}");
            }
            Ok(Self { copy, release })
        };
        load().map_err(failed(&path))
    }

    /// Digest of the program.
    pub(crate) fn release(&self) -> &str {
        &self.release
    }

    /// Starts a process that listens on `socket`, waits until it has detached from this process,
    /// and returns the first connection to it. Blocks for a few milliseconds.
    pub(crate) fn start(&self, socket: &Path, takes_over: bool) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new(self.copy.path());
        command.arg0(FILE_NAME).arg("--socket").arg(socket);
        command.arg("--release").arg(&self.release);
        if takes_over {
            command.arg("--take-over");
        }
        let status = command
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
        if !status.success() {
            return Err(io::Error::other(format!("it exited immediately: {status}")));
        }
        ours.set_nonblocking(true)?;
        Ok(ours)
    }
}
