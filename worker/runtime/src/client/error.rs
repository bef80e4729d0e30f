//! Errors of container operations.

use crate::error::RuntimeError;

/// An error of the daemon's client of shims. `Exists`, `Ended` and `EarlierVersion` hold an ID.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A *fault*: a failed step of running the container, usually reported by its shim.
    #[error("container {id}: {fault}")]
    Fault {
        id: String,
        #[source]
        fault: RuntimeError,
    },
    /// Unlike `Files`, this concerns the node's own files, for example in the state directory.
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
    /// The shim of the container does not know the request.
    #[error(
        "container {0} was started by an earlier version of swarmd: replace its task, for example with \
         `swarmctl service update --force`"
    )]
    EarlierVersion(String),
    #[error("container {id}: unexpected response of the shim: {response:?}")]
    Protocol { id: String, response: String },
}

impl Error {
    pub(super) fn of_container(id: &str, fault: RuntimeError) -> Self {
        Self::Fault { id: id.to_owned(), fault }
    }

    /// The failed step, if this is an [`Error::Fault`].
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
