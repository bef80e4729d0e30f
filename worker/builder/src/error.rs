//! Errors of builds.

use std::path::{Path, PathBuf};

use dockerfile::Lines;

/// Error of a build. No image was created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Dockerfile is invalid, or one of its steps has failed.
    #[error(transparent)]
    Dockerfile(#[from] dockerfile::Error),
    /// The reason is complete.
    #[error("{0}")]
    Refused(String),
    /// The source of a copy does not have a file.
    #[error("{path} was not found{proposal}")]
    Missing { path: String, proposal: String },
    #[error("failed to {doing} {}", path.display())]
    File {
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Image(#[from] image::Error),
    #[error(transparent)]
    Archive(#[from] archive::Error),
    #[error(transparent)]
    Runtime(#[from] runtime::RuntimeError),
    #[error(transparent)]
    Container(#[from] runtime::Error),
    #[error("network of the step: {0}")]
    Network(String),
    /// The client does not provide a file or secret.
    #[error("the client has failed: {0}")]
    Client(String),
}

impl Error {
    pub(crate) fn file(
        doing: &'static str,
        path: &Path,
        source: impl Into<std::io::Error>,
    ) -> Self {
        Self::File {
            doing,
            path: path.to_owned(),
            source: source.into(),
        }
    }

    /// The same error in these lines of the Dockerfile.
    pub(crate) fn at(self, lines: Lines) -> Self {
        match self {
            Self::Dockerfile(error) => Self::Dockerfile(error),
            other => Self::Dockerfile(dockerfile::Error::new(lines, failure::chain(&other))),
        }
    }
}
