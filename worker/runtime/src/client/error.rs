//! Errors of container operations.

use crate::error::RuntimeError;
use crate::files::FileError;

/// Errors of container operations.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The shim or the init process reported an error.
    #[error("container {id}: {fault}")]
    Fault {
        id: String,
        #[source]
        fault: RuntimeError,
    },
    /// An operation on a file of the node failed, such as the state directory.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// A request to read or write files inside a container failed.
    #[error("container {id}: {source}")]
    Files {
        id: String,
        #[source]
        source: FileError,
    },
    /// The container ID is invalid.
    #[error("invalid container ID {0:?}: use 1 to 64 letters, digits, '.', '-' and '_'")]
    InvalidId(String),
    /// The parent cgroup is invalid.
    #[error("invalid parent cgroup {0:?}: use a path like tenant.slice/tenant-a.slice")]
    InvalidCgroup(String),
    /// The node cannot give containers user namespaces with the configured ID range.
    #[error("user namespaces are not available: {reason}")]
    UserNamespaces { reason: String },
    /// A container with this ID exists.
    #[error("container {0} already exists")]
    Exists(String),
    /// The container has exited.
    #[error("container {0} has ended")]
    Ended(String),
    /// The shim of the container does not support the request.
    #[error(
        "container {0} was started by an earlier version of swarmd: replace its task, for example with \
         `swarmctl service update --force`"
    )]
    EarlierVersion(String),
    /// The shim sent an unexpected response.
    #[error("container {id}: unexpected response of the shim: {response:?}")]
    Protocol { id: String, response: String },
}

impl Error {
    /// The error reported by the shim or the init process, if any.
    pub fn fault(&self) -> Option<&RuntimeError> {
        match self {
            Self::Fault { fault, .. } => Some(fault),
            Self::File(_)
            | Self::Files { .. }
            | Self::InvalidId(_)
            | Self::InvalidCgroup(_)
            | Self::UserNamespaces { .. }
            | Self::Exists(_)
            | Self::Ended(_)
            | Self::EarlierVersion(_)
            | Self::Protocol { .. } => None,
        }
    }
}
