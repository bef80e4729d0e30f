//! Errors of plugins.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request or the plugin is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("plugin {0:?} not found")]
    Unknown(String),
    #[error("plugin {0} already exists: remove it, or choose another name with --alias")]
    Exists(String),
    /// The state does not permit the request. `problem` ends the sentence, such as "is enabled".
    #[error("plugin {name} {problem}")]
    Conflict { name: String, problem: String },
    #[error("plugin {name} failed to start: {reason}")]
    Start { name: String, reason: String },
    #[error("the daemon is stopping")]
    Stopping,
    #[error(transparent)]
    Pull(#[from] image_transfer::PullError),
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    #[error(transparent)]
    File(#[from] files::FileError),
}
