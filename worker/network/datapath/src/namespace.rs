//! Opens sockets in other network namespaces, and identifies namespaces.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Stack size of the thread that enters a namespace; it only makes system calls.
const STACK_BYTES: usize = 64 << 10;

/// Identifies a namespace: two descriptors refer to the same one if device and inode are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceId {
    device: u64,
    inode: u64,
}

impl NamespaceId {
    /// Returns the identity of the namespace behind a descriptor.
    pub fn of(namespace: &OwnedFd) -> io::Result<Self> {
        let stat = rustix::fs::fstat(namespace)?;
        Ok(Self { device: stat.st_dev, inode: stat.st_ino })
    }
}

/// Runs `make` in a network namespace. The sockets it opens belong to that namespace and work from
/// anywhere.
///
/// A separate thread enters the namespace, so this thread never leaves the node's namespace, even
/// on errors.
pub fn within<T: Send>(
    namespace: &OwnedFd,
    make: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let inside = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            make()
        };
        let thread =
            std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, inside)?;
        match thread.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}
