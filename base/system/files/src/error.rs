//! Errors of file operations.

use std::io;
use std::path::PathBuf;

/// A failed operation on a file or directory.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}", path.display())]
pub struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Adds the action and its path to an error, for `map_err`. `action` is a verb, such as `create`.
pub fn failed_to(
    action: &'static str,
    path: impl Into<PathBuf>,
) -> impl FnOnce(io::Error) -> FileError {
    let path = path.into();
    move |source| FileError { action, path, source }
}
