//! Tells which of a stack's absolute paths and devices this machine has.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;

use background::blocking;
use types::stack::home::{FoundPath, FoundPaths};

use super::Volumes;

impl Volumes {
    /// # Errors
    /// Fails if a path cannot be examined, because it may exist.
    pub async fn find_paths(&self, paths: Vec<String>) -> io::Result<FoundPaths> {
        blocking(move || {
            let mut found = FoundPaths::default();
            for path in paths {
                match examine(&path) {
                    Ok(examined) => drop(found.paths.insert(path, examined)),
                    Err(error) if is_missing(&error) => {}
                    Err(error) => return Err(io::Error::other(format!("{path:.200}: {error}"))),
                }
            }
            Ok(found)
        })
        .await
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn examine(path: &str) -> io::Result<FoundPath> {
    let metadata = std::fs::metadata(path)?;
    let is_empty = metadata.is_dir() && std::fs::read_dir(path)?.next().transpose()?.is_none();
    // The clients of a file server see the same inode and times, but other numbers of the device.
    let changed = [metadata.ctime(), metadata.ctime_nsec()].map(i64::cast_unsigned);
    let identity = changed.iter().fold(metadata.ino(), |sum, part| sum.rotate_left(21) ^ part);
    Ok(FoundPath { is_empty, identity })
}
