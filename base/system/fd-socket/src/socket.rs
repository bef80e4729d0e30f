//! The Unix socket on which a process that outlives the daemon waits for its connections.

use std::fs::Permissions;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};

/// Connects to the process that listens on `socket`. The stream is non-blocking.
pub fn connect(socket: &Path) -> io::Result<UnixStream> {
    let (_open_dir, short) = short_path(socket)?;
    let stream = UnixStream::connect(short)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

/// Whether a connection failed because no process listens.
pub fn is_not_listening(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Creates a non-blocking listener that replaces an earlier one. Only the owner can connect.
pub fn bind(socket: &Path) -> io::Result<UnixListener> {
    let (_open_dir, short) = short_path(socket)?;
    // A rename ensures that clients always find a listener. A crash can leave the temporary file.
    let temporary_path = short.with_extension("new");
    if let Err(error) = std::fs::remove_file(&temporary_path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let listener = UnixListener::bind(&temporary_path)?;
    std::fs::set_permissions(&temporary_path, Permissions::from_mode(0o600))?;
    std::fs::rename(&temporary_path, &short)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// A path to the same file through `/proc/self/fd`, which is short enough for a socket address (107
/// bytes). It is valid while the returned descriptor of the directory is open.
fn short_path(socket: &Path) -> io::Result<(OwnedFd, PathBuf)> {
    let (Some(parent), Some(name)) = (socket.parent(), socket.file_name()) else {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    };
    let dir = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open_dir = openat(CWD, dir, flags, Mode::empty())?;
    let path = Path::new("/proc/self/fd").join(open_dir.as_raw_fd().to_string()).join(name);
    Ok((open_dir, path))
}
