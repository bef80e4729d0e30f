//! Errors of requests, with Docker's status codes and the texts on which clients depend.

use control_api::Error as ControlError;
use http::StatusCode;
use store::{ProposeError, RefusalReason};
use tonic::{Code, Status};
use transport::authorize::Denial;
use worker_api::ErrorKind;

/// Docker's text for a cluster without a leader.
const NO_LEADER: &str = "The swarm does not have a leader. It's possible that too few managers are \
    online. Make sure more than half of the managers are online.";
/// The exit codes of a shell for a command that does not exist, and for one that cannot run.
const NO_COMMAND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;

/// The answer to a request that failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub status: StatusCode,
    pub message: String,
}

impl Error {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn field(field: &str, problem: impl std::fmt::Display) -> Self {
        Self::invalid(format!("{field}: {problem}"))
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// The current state does not permit the request.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }
}

/// The gRPC codes that Docker quotes in swarm errors. The variant's name appears in the message.
#[derive(Clone, Copy, Debug)]
enum RpcCode {
    InvalidArgument,
    FailedPrecondition,
    AlreadyExists,
    Unimplemented,
    Unavailable,
    Unknown,
}

impl RpcCode {
    /// An error with the HTTP status for this code, and the code in the message.
    fn error(self, text: &str) -> Error {
        let status = match self {
            Self::InvalidArgument | Self::FailedPrecondition => StatusCode::BAD_REQUEST,
            Self::AlreadyExists => StatusCode::CONFLICT,
            Self::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Error::new(status, format!("rpc error: code = {self:?} desc = {text}"))
    }
}

impl From<docker_wire::Error> for Error {
    fn from(error: docker_wire::Error) -> Self {
        match error {
            docker_wire::Error::Invalid(message) => Self::invalid(message),
            docker_wire::Error::NotFound(message) => Self::not_found(message),
        }
    }
}

impl From<control_api::validate::Invalid> for Error {
    fn from(error: control_api::validate::Invalid) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<control_api::Unconfirmed> for Error {
    /// No quorum has confirmed a read. This is status 503, whereas a write without a leader is 500.
    fn from(_: control_api::Unconfirmed) -> Self {
        RpcCode::Unavailable.error(NO_LEADER)
    }
}

impl From<ControlError> for Error {
    /// Uses Docker's status codes and `rpc error` prefixes, because clients match on them.
    fn from(error: ControlError) -> Self {
        let text = error.to_string();
        let code = match error {
            ControlError::NotFound { .. }
            | ControlError::NoServiceOrTask(_)
            | ControlError::NoNetwork { .. }
            | ControlError::Unknown { .. }
            | ControlError::NoImage { .. } => return Self::not_found(text),
            ControlError::Risks(risks) => {
                let kinds = types::risk::RiskKinds::unaccepted(&risks);
                let label = types::service::labels::ACCEPT;
                let advice = format!("set the label {label}={kinds} in the same change");
                return Self::conflict(format!("{text}. To take this risk, {advice}"));
            }
            ControlError::Filter(_) | ControlError::Ambiguous { .. } => return Self::invalid(text),
            ControlError::Invalid(_) | ControlError::Objects(_) => RpcCode::InvalidArgument,
            ControlError::Precondition(_)
            | ControlError::NoStack(_)
            | ControlError::Registry(_) => RpcCode::FailedPrecondition,
            ControlError::NameTaken { .. } | ControlError::Exists { .. } => RpcCode::AlreadyExists,
            ControlError::Unsupported(_) => RpcCode::Unimplemented,
            ControlError::NotReady
            | ControlError::Logs(_)
            | ControlError::Checks(_)
            | ControlError::Container(_) => RpcCode::Unavailable,
            // Docker's "update out of sequence" for a stale version also has the code `Unknown`.
            ControlError::Stale { .. } | ControlError::Token(_) | ControlError::Seal(_) => {
                RpcCode::Unknown
            }
            ControlError::Propose(ProposeError::NoLeader) => {
                return RpcCode::Unknown.error(NO_LEADER);
            }
            ControlError::Propose(ProposeError::Refused(refusal)) => match refusal.reason {
                RefusalReason::NotFound => return Self::not_found(text),
                RefusalReason::Exists | RefusalReason::NameTaken => RpcCode::AlreadyExists,
                RefusalReason::Conflict | RefusalReason::InUse => RpcCode::FailedPrecondition,
                RefusalReason::Stale | RefusalReason::Malformed => RpcCode::Unknown,
            },
            ControlError::Propose(ProposeError::TooLarge { .. }) => RpcCode::InvalidArgument,
            ControlError::Propose(
                ProposeError::Shutdown | ProposeError::Interrupted | ProposeError::Timeout,
            ) => RpcCode::Unavailable,
        };
        code.error(&text)
    }
}

impl From<Status> for Error {
    /// Converts the error of a gRPC call to the node of a container.
    fn from(status: Status) -> Self {
        let http_status = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(http_status, status.message())
    }
}

impl From<worker_api::Error> for Error {
    fn from(error: worker_api::Error) -> Self {
        let worker_api::Error { kind, message, .. } = error;
        let status = match kind {
            // Docker's CLI turns these suffixes back into the exit codes.
            ErrorKind::NotStarted { exit_code } => {
                return Self::invalid(match exit_code {
                    Some(NO_COMMAND) => {
                        format!("{message}: executable file not found in $PATH")
                    }
                    Some(NOT_EXECUTABLE) => format!("{message}: permission denied"),
                    _ => message,
                });
            }
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Exists | ErrorKind::Conflict | ErrorKind::VolumeInUse { .. } => {
                StatusCode::CONFLICT
            }
            ErrorKind::NetworkRefused => StatusCode::FORBIDDEN,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Interrupted
            | ErrorKind::NoSpace
            | ErrorKind::TimedOut
            | ErrorKind::External
            | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, message)
    }
}

impl From<selection::Error> for Error {
    fn from(error: selection::Error) -> Self {
        worker_api::Error::from(error).into()
    }
}

impl From<Denial> for Error {
    fn from(denial: Denial) -> Self {
        let status = match denial {
            Denial::TooMany => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::FORBIDDEN,
        };
        Self::new(status, denial.to_string())
    }
}
