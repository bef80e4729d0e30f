//! Errors of the datapath client.

use std::path::PathBuf;

/// The reason why a request to the datapath process has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The executable could not be copied into memory, from where the process is started.
    #[error("failed to load the datapath program from {}", path.display())]
    Load {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The process could not be started or reached.
    #[error("failed to reach the datapath process at {}: {reason}", socket.display())]
    Unreachable { socket: PathBuf, reason: String },
    /// The process rejected the request.
    #[error("datapath: {0}")]
    Refused(String),
    /// The background task of this client, [`crate::Service`], has stopped.
    #[error("the datapath service has ended")]
    Ended,
}
