//! Shares files with an earlier copy on the same file system, through hard links.
//!
//! A copy has a *stamp* for each file: a hash of its path, and of the inode, size and change time of
//! its original. While the original has that stamp, the next copy links to the file of this one.
//! No program may write to a copy that shares its files.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::CWD;

use crate::Node;

pub(super) type Digest = [u8; 16];

/// The kernel resolves no longer path in one call.
const PATH_BYTES_MAX: usize = 4095;

/// The earlier copy.
#[derive(Clone)]
pub struct Base {
    directory: Arc<OwnedFd>,
    /// `None` if the base is the original itself, so that all files are shared.
    stamps: Option<Arc<HashSet<Digest>>>,
}

impl Base {
    /// `stamps` is the result of [`super::Sender::stamps`] for the copy in `directory`.
    pub fn open(directory: &Path, stamps: &[u8]) -> io::Result<Self> {
        let (digests, _incomplete) = stamps.as_chunks();
        let stamps = Some(Arc::new(digests.iter().copied().collect()));
        Ok(Self { stamps, ..Self::original(directory)? })
    }

    /// The base for a copy of `directory` that takes no space.
    pub fn original(directory: &Path) -> io::Result<Self> {
        Ok(Self { directory: Arc::new(Node::at(CWD, directory)?.open_directory()?), stamps: None })
    }

    pub(super) fn has(&self, path: &[u8], stamp: impl FnOnce() -> Digest) -> bool {
        path.len() <= PATH_BYTES_MAX
            && self.stamps.as_ref().is_none_or(|stamps| stamps.contains(&stamp()))
    }

    pub(super) fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}
