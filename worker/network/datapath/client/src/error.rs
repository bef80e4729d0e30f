//! Errors of the datapath client.

use std::path::PathBuf;

/// Errors of the datapath client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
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
    /// The client service has stopped.
    #[error("the datapath service has ended")]
    Ended,
}
