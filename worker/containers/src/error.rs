//! Errors of opening the executor, and of a shutdown.

/// Errors of opening a [`crate::ContainerExecutor`], and of [`crate::stop_for_shutdown`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A directory is unusable.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// The container runtime is unavailable.
    #[error("failed to open the container runtime")]
    Runtime(#[source] Box<runtime::Error>),
    #[error("failed to stop a container")]
    Stop(#[source] Box<runtime::Error>),
}
