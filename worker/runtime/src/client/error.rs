//! Errors of container operations.

use crate::error::RuntimeError;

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
    /// An operation on one of the node's own files failed, for example in the state directory.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// A request to read or write files inside a container failed.
    #[error("container {id}: {source}")]
    Files {
        id: String,
        #[source]
        source: crate::files::FileError,
    },
    #[error("invalid container ID {0:?}: use 1 to 64 letters, digits, '.', '-' and '_'")]
    InvalidId(String),
    #[error("invalid parent cgroup {0:?}: use a path like tenant.slice/tenant-a.slice")]
    InvalidCgroup(String),
    /// The node cannot give containers user namespaces with the configured ID range.
    #[error("user namespaces are not available: {reason}")]
    UserNamespaces { reason: String },
    #[error("container {0} already exists")]
    Exists(String),
    #[error("container {0} has ended")]
    Ended(String),
    /// The shim of the container comes from an older release, which does not support the request.
    #[error(
        "container {0} was started by an earlier version of swarmd: replace its task, for example with \
         `swarmctl service update --force`"
    )]
    EarlierVersion(String),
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
