//! Errors of file operations.

use std::io;
use std::path::PathBuf;

/// A failed operation on a file or directory.
#[derive(Debug, thiserror::Error)]
#[error("failed to {doing} {}", path.display())]
pub struct FileError {
    doing: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Adds the operation and its path to an error, for `map_err`. `doing` is a verb, such as `create`.
pub fn failed_to(
    doing: &'static str,
    path: impl Into<PathBuf>,
) -> impl FnOnce(io::Error) -> FileError {
    let path = path.into();
    move |source| FileError { doing, path, source }
}
