//! Copies a directory in passes, each of which transfers only the changes since the previous one.
//!
//! The [`Sender`] remembers the state of the copy, so the [`Receiver`] never responds. Files are
//! compared in blocks of 64 KiB by their tags: hashes with a key that only these two know, so that
//! no program can cause a collision. The receiver reads each block back and verifies its tag.
//!
//! Programs may change the files during a pass. After a pass during which no file changes, the copy
//! equals the directory, and both have the same [`fingerprint`]. The example lists the frames sent
//! if a program changes block 1 of `db` and removes `old`. A file's size follows its blocks.
//!
//! ```text
//! pass 1   Begin, Create (root), Create db, block 0 with data, block 1 with data, size,
//!          Create old, size, End
//! pass 2   Begin, Create (root), Update db, block 0 as tag only, block 1 with data, size,
//!          Remove old, End
//! ```
//!
//! A copy on the same file system can share the blocks of large files instead: see [`Clones`].
//! It can also share whole files with an earlier copy: see [`Base`].

mod base;
mod blocks;
mod clones;
mod frame;
mod receiver;
mod sender;
mod writer;

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, statat};
use sha2::{Digest as _, Sha256};

use crate::Node;
use crate::entry_path::DEPTH_MAX;
pub use base::Base;
pub use clones::Clones;
pub use receiver::Receiver;
pub use sender::Sender;

/// The name that a single file has in the directory of its copy.
pub const FILE_NAME: &str = "file";

/// Hashes the name, type, mode, owner, size and modification time of each file in a directory,
/// except sockets. The content of files is not read.
pub fn fingerprint(directory: &Path) -> io::Result<[u8; 32]> {
    let mut digest = Sha256::new();
    hash_tree(&mut digest, CWD, directory.as_os_str().as_encoded_bytes(), 0)?;
    Ok(digest.finalize().into())
}

/// Hashes a file and all below it, sorted by name. At depth 0, `name` is the path of the root.
fn hash_tree(digest: &mut Sha256, parent: impl AsFd, name: &[u8], depth: usize) -> io::Result<()> {
    let stat = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if !is_copied(kind) {
        return Ok(());
    }
    // The name of the root is left out, because it differs between a directory and its copy.
    if depth > 0 {
        digest.update(name);
    }
    // No name contains a NUL, so this byte marks its end. The depths encode the tree's structure.
    digest.update([0_u8]);
    digest.update((depth as u64).to_le_bytes());
    for number in [stat.st_mode, stat.st_uid, stat.st_gid] {
        digest.update(number.to_le_bytes());
    }
    // Fractions of seconds and sizes of directories are left out: they depend on the file system.
    digest.update(stat.st_mtime.to_le_bytes());
    if kind != FileType::Directory {
        digest.update(stat.st_size.to_le_bytes());
        return Ok(());
    }
    check_depth(depth)?;
    let directory = Node::at(parent, name)?;
    for child_name in directory.names()? {
        hash_tree(digest, directory.as_fd(), &child_name, depth + 1)?;
    }
    Ok(())
}

/// Whether files of this type are copied. A socket is useless without its listening program.
fn is_copied(kind: FileType) -> bool {
    !matches!(kind, FileType::Socket | FileType::Unknown)
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth < DEPTH_MAX {
        return Ok(());
    }
    let reason = format!("a directory lies more than {DEPTH_MAX} directories deep");
    Err(io::Error::new(io::ErrorKind::InvalidFilename, reason))
}

#[cfg(test)]
mod tests;
