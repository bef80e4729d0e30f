//! Errors of opening the executor.

/// Errors of opening a [`crate::ContainerExecutor`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A directory is unusable.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// The container runtime is unavailable.
    #[error("failed to open the container runtime")]
    Runtime(#[source] Box<runtime::Error>),
}
