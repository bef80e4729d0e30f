//! Socket files for Docker's clients. Their usual path may belong to another daemon.

use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::UnixListener;

use crate::Error;
use crate::local_socket::create_parent;

/// A socket file of this daemon. It is removed on drop, because a socket without a listener would
/// confuse users.
pub(super) struct Socket {
    path: PathBuf,
    /// Device and inode of the socket. They show whether Docker has replaced the file at `path`,
    /// which it does when it starts.
    file_id: (u64, u64),
    /// Keeps the inode allocated, so that no other file can receive its number.
    _listener: std::os::fd::OwnedFd,
}

impl Socket {
    /// Creates the socket, which the group `gid` may use too. Returns `None` if the path is in use.
    pub(super) fn claim(
        path: PathBuf,
        gid: Option<u32>,
    ) -> Result<Option<(Self, UnixListener)>, Error> {
        let try_claim = || {
            if let Some(reason) = obstacle(&path)? {
                let path = path.display();
                tracing::error!(%path, reason, "Docker's clients do not reach this daemon there");
                return Ok(None);
            }
            create_parent(&path)?;
            let listener = transport::unix::bind(&path, gid)?;
            let socket = Self {
                file_id: file_id_at(&path)?,
                path: path.clone(),
                _listener: listener.as_fd().try_clone_to_owned()?,
            };
            Ok(Some((socket, listener)))
        };
        try_claim().map_err(|source| Error::Socket { path, source })
    }

    /// Whether a path leads to this socket.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        file_id_at(path).is_ok_and(|id| id == self.file_id)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.is_at(&self.path) {
            // After an error, the next start replaces the file.
            drop(fs::remove_file(&self.path));
        }
    }
}

fn file_id_at(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|file| (file.dev(), file.ino()))
}

/// The reason why the file at a path must stay. Only a socket without a listener may be replaced.
fn obstacle(path: &Path) -> io::Result<Option<&'static str>> {
    let Some(file) = files::optional(fs::symlink_metadata(path))? else { return Ok(None) };
    if !file.file_type().is_socket() {
        return Ok(Some("a file, link or directory has this path"));
    }
    // The probe does not block, because the other daemon may hang.
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let probe = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    match rustix::net::connect(probe, &SocketAddrUnix::new(path)?) {
        Err(Errno::CONNREFUSED) => Ok(None),
        // Any other error, such as a full backlog, may come from a living daemon.
        Ok(()) | Err(_) => Ok(Some("another daemon serves this socket")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn sockets_and_files_of_others_are_never_replaced_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let claim = |name: &str| Socket::claim(path(name), None).unwrap();
        let _other = UnixListener::bind(path("served")).unwrap();
        fs::write(path("file"), "").unwrap();
        fs::create_dir(path("directory")).unwrap();
        std::os::unix::fs::symlink("missing", path("link")).unwrap();
        for name in ["served", "file", "directory", "link"] {
            assert!(claim(name).is_none(), "{name}");
        }

        // A socket without a listener is replaced, and a missing directory is created.
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        let kind = rustix::fs::FileType::Socket;
        rustix::fs::mknodat(rustix::fs::CWD, path("stale"), kind, mode, 0).unwrap();
        for name in ["stale", "new/socket"] {
            drop(claim(name).unwrap());
            assert!(!path(name).exists(), "{name}");
        }

        // A socket that another daemon has put at the path survives the drop.
        let replaced = claim("replaced").unwrap();
        fs::rename(path("served"), path("replaced")).unwrap();
        drop(replaced);
        assert!(path("replaced").exists());
    }
}
