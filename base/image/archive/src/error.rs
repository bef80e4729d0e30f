//! Errors of reading and extracting archives.

use std::io;
use std::path::{Path, PathBuf};

/// An error of reading or extracting an archive. `what` is the name of the archive in messages.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not read {what}")]
    Read {
        what: String,
        #[source]
        source: io::Error,
    },
    #[error("{what} is truncated")]
    Truncated { what: String },
    #[error("{what} is not a tar archive")]
    NotTar { what: String },
    #[error("{what} has a damaged tar header: {reason}")]
    BadHeader { what: String, reason: String },
    #[error("{what} is too large: more than {limit}")]
    TooLarge {
        what: String,
        /// The limit, with its unit.
        limit: String,
    },
    #[error("the entry `{entry}` of {what} {reason}")]
    BadEntry {
        what: String,
        /// Path of the entry.
        entry: String,
        /// The rest of the sentence, such as "is a hard link to a directory".
        reason: String,
    },
    #[error("could not {doing} {}", path.display())]
    File {
        /// The operation, such as "open" or "create a file in".
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl Error {
    pub(crate) fn file(doing: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::File { doing, path: path.to_owned(), source: source.into() }
    }

    /// The `errno` of the failed system call, if one has caused this error.
    pub fn os_error(&self) -> Option<i32> {
        match self {
            Self::Read { source, .. } | Self::File { source, .. } => source.raw_os_error(),
            Self::Truncated { .. }
            | Self::NotTar { .. }
            | Self::BadHeader { .. }
            | Self::TooLarge { .. }
            | Self::BadEntry { .. } => None,
        }
    }
}
