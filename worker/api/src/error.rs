//! The one error type of this API, and its conversions from the errors of the node's components.

use failure::chain;
use image_transfer::PullError;
use network_services::LocalNetworkError;
use types::missing::{Missing, NameKind};

/// A request has failed. Front ends choose their gRPC or HTTP status by its kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// The text for the user, with all causes.
    pub message: String,
    /// The object that was not found, if the user has named it.
    pub missing: Option<Missing>,
}

impl Error {
    #[must_use]
    pub fn no_container(key: &str) -> Self {
        Self::not_found(NameKind::Container, key, format!("No such container: {key}"))
    }

    fn not_found(kind: NameKind, name: &str, message: String) -> Self {
        Self { kind: ErrorKind::NotFound, message, missing: Some(Missing::new(kind, name)) }
    }
}

/// The class of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request itself is invalid.
    Invalid,
    NotFound,
    /// The name is in use.
    Exists,
    /// The state of the object does not permit the request.
    Conflict,
    /// The volume is in use by the container `user`.
    VolumeInUse {
        user: String,
    },
    /// The network is predefined or in use, or the node cannot provide it.
    NetworkRefused,
    /// A program was not executed. The code is as in a shell; `None` if no container was created.
    NotStarted {
        exit_code: Option<i32>,
    },
    /// Another request has removed the object in the meantime.
    Interrupted,
    NoSpace,
    TimedOut,
    /// The node runs no containers.
    Unsupported,
    /// The daemon is stopping.
    Unavailable,
    /// A registry or a plugin has failed.
    External,
    Internal,
}

impl ErrorKind {
    pub(crate) fn error(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into(), missing: None }
    }
}

impl From<selection::Error> for Error {
    fn from(error: selection::Error) -> Self {
        use selection::Error as Cause;
        let kind = match error {
            Cause::NoContainer(key) => return Self::no_container(&key),
            Cause::NoImage(_) => ErrorKind::NotFound,
            Cause::Unknown(_) | Cause::Value { .. } => ErrorKind::Invalid,
        };
        kind.error(error.to_string())
    }
}

impl From<&runtime::Error> for Error {
    fn from(error: &runtime::Error) -> Self {
        let kind = match error {
            // The container has ended, or its shim lacks the request and it must be replaced.
            runtime::Error::Ended(_) | runtime::Error::EarlierVersion(_) => ErrorKind::Conflict,
            _ => ErrorKind::Internal,
        };
        kind.error(chain(error))
    }
}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::from(&error)
    }
}

impl From<local::Error> for Error {
    fn from(error: local::Error) -> Self {
        use local::Error as Cause;
        let message = chain(&error);
        let kind = match error {
            Cause::Network(error) => return error.into(),
            Cause::NoSuchContainer(key) => return Self::no_container(&key),
            Cause::NoSuchImage(_) => ErrorKind::NotFound,
            Cause::Ambiguous { .. }
            | Cause::InvalidName(_)
            | Cause::Invalid(_)
            | Cause::InvalidNetworks(_) => ErrorKind::Invalid,
            Cause::NameInUse { .. } => ErrorKind::Exists,
            Cause::Conflict { .. }
            | Cause::OwnedVolume { .. }
            | Cause::SecondServer { .. }
            | Cause::Renamed { .. }
            | Cause::Removing(_) => ErrorKind::Conflict,
            Cause::Start { exit_code, .. } => ErrorKind::NotStarted { exit_code },
            Cause::Stopping => ErrorKind::Unavailable,
            Cause::Runtime(_)
            | Cause::Executor(_)
            | Cause::Volume(_)
            | Cause::File(_)
            | Cause::Unrecorded { .. } => ErrorKind::Internal,
        };
        kind.error(message)
    }
}

impl From<image::Error> for Error {
    fn from(error: image::Error) -> Self {
        use image::Error as Cause;
        let kind = match error {
            Cause::UnknownImage { .. } => ErrorKind::NotFound,
            Cause::InUse { .. } | Cause::SeveralNames { .. } => ErrorKind::Conflict,
            Cause::NoSpace { .. } => ErrorKind::NoSpace,
            Cause::Store { .. } | Cause::Database { .. } | Cause::LayerMissing { .. } => {
                ErrorKind::Internal
            }
            // All other errors concern the given archive or name.
            _ => ErrorKind::Invalid,
        };
        kind.error(chain(&error))
    }
}

impl From<volume::Error> for Error {
    fn from(error: volume::Error) -> Self {
        use volume::Error as Cause;
        let message = chain(&error);
        if error.is_disk_full() {
            return ErrorKind::NoSpace.error(message);
        }
        let kind = match error {
            Cause::InvalidName(_)
            | Cause::NameOutsideStack { .. }
            | Cause::InvalidDriver { .. }
            | Cause::RefusedPath { .. }
            | Cause::Archive(_) => ErrorKind::Invalid,
            Cause::Unknown(name) => return Self::not_found(NameKind::Volume, &name, message),
            Cause::NoEntry(_) => ErrorKind::NotFound,
            Cause::Exists { .. } | Cause::Occupied(_) | Cause::OfOtherStack { .. } => {
                ErrorKind::Exists
            }
            Cause::ProjectFiles(volume::ProjectFilesError::Invalid(_)) => ErrorKind::Invalid,
            Cause::ProjectFiles(_) | Cause::Docker(_) | Cause::MissingPath(_) => {
                ErrorKind::Conflict
            }
            Cause::NoSpace { .. } | Cause::NoSpaceForPath { .. } | Cause::NoRoomInTrash(_) => {
                ErrorKind::NoSpace
            }
            Cause::InUse { user, .. } => ErrorKind::VolumeInUse { user },
            Cause::Busy { .. }
            | Cause::Kept(_)
            | Cause::OfPlugin(_)
            | Cause::External(_)
            | Cause::NotEmpty(_) => ErrorKind::Conflict,
            Cause::Plugin { .. } | Cause::Undetermined { .. } => ErrorKind::External,
            Cause::File(_) | Cause::Newer(_) | Cause::Differs(_) | Cause::Transfer(_) => {
                ErrorKind::Internal
            }
        };
        kind.error(message)
    }
}

impl From<plugin::Error> for Error {
    fn from(error: plugin::Error) -> Self {
        use plugin::Error as Cause;
        let kind = match &error {
            Cause::Invalid(_) | Cause::Pull(PullError::NoPlugin { .. }) => ErrorKind::Invalid,
            Cause::Unknown(name) => return Self::not_found(NameKind::Plugin, name, chain(&error)),
            // Many registries deny access to missing repositories, so that counts as not found.
            Cause::Pull(PullError::Registry(cause))
                if cause.is_not_found() || cause.is_denied() =>
            {
                ErrorKind::NotFound
            }
            Cause::Exists(_) => ErrorKind::Exists,
            Cause::Conflict { .. } => ErrorKind::Conflict,
            Cause::Pull(_) | Cause::Start { .. } => ErrorKind::External,
            Cause::Stopping => ErrorKind::Unavailable,
            Cause::Runtime(_) | Cause::File(_) => ErrorKind::Internal,
        };
        kind.error(chain(&error))
    }
}

impl From<LocalNetworkError> for Error {
    fn from(error: LocalNetworkError) -> Self {
        use LocalNetworkError as Cause;
        let kind = match &error {
            Cause::NotFound(key) => return Self::not_found(NameKind::Network, key, chain(&error)),
            Cause::Ambiguous(_) | Cause::Invalid(_) => ErrorKind::Invalid,
            Cause::Node(network_services::Error::NameTaken(_)) => ErrorKind::Exists,
            Cause::Predefined(_) | Cause::Refused(_) | Cause::Node(_) => ErrorKind::NetworkRefused,
        };
        kind.error(chain(&error))
    }
}
