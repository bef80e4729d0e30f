//! Starts programs whose processes outlive the daemon.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::SealedProgram;

/// A program whose processes detach themselves from the daemon with [`crate::detach`].
#[derive(Debug)]
pub struct DetachedProgram {
    /// The name of its processes.
    name: &'static str,
    sealed_copy: SealedProgram,
    release: String,
}

impl DetachedProgram {
    /// Copies the program into memory that cannot be modified, because an upgrade may replace the
    /// file. Blocks for a few milliseconds.
    pub fn load(name: &'static str, path: &Path) -> io::Result<Self> {
        let sealed_copy = SealedProgram::copy(name, path)?;
        let content = std::fs::read(sealed_copy.path())?;
        // Only root can install programs, so a checksum is enough. SHA-256 would delay each start.
        let release = format!("{:08x}{:08x}", content.len(), crc32fast::hash(&content));
        Ok(Self { name, sealed_copy, release })
    }

    /// The size and the checksum of the program, in hex. A running process that reports another
    /// value was started from another release.
    pub fn release(&self) -> &str {
        &self.release
    }

    /// Starts a process that listens on `socket_path`, and waits a few milliseconds until it has
    /// detached. Returns its first connection: a socket pair whose other end is its standard input.
    pub fn start(&self, socket_path: &Path, flags: &[&str]) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new(self.sealed_copy.path());
        command.arg0(self.name).arg("--socket").arg(socket_path);
        command.arg("--release").arg(&self.release);
        command.args(flags);
        // The child starts the real process, passes its standard input on, and exits at once.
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
