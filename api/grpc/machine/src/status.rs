//! The gRPC codes of errors.

use proto::EXIT_CODE_KEY;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use worker_api::{Error, ErrorKind};

/// Converts an error of the machine's API. If a container's program could not be started, the
/// metadata contains the exit code for that failure.
pub fn of(error: impl Into<Error>) -> Status {
    let Error { kind, message, missing } = error.into();
    let code = match kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Exists => Code::AlreadyExists,
        ErrorKind::Conflict | ErrorKind::VolumeInUse { .. } | ErrorKind::NetworkRefused => {
            Code::FailedPrecondition
        }
        ErrorKind::NotStarted { .. } | ErrorKind::Interrupted => Code::Aborted,
        ErrorKind::NoSpace => Code::ResourceExhausted,
        ErrorKind::TimedOut => Code::DeadlineExceeded,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::External => Code::Unknown,
        ErrorKind::Internal => Code::Internal,
    };
    let mut status = Status::new(code, message);
    if let ErrorKind::NotStarted { exit_code: Some(exit_code) } = kind {
        status.metadata_mut().insert(EXIT_CODE_KEY, MetadataValue::from(exit_code));
    }
    match missing {
        Some(missing) => proto::reason::with_missing(status, &missing),
        None => status,
    }
}

/// The error for a protobuf request that does not convert to domain types.
pub(crate) fn invalid_request(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}
