//! Maps errors to gRPC status codes. All codes are chosen here.

use control_api::Error;
use store::{ProposeError, RefusalReason};
use tonic::{Code, Status};
use types::risk::RiskKinds;

pub fn of(error: Error) -> Status {
    if let Error::Risks(risks) = &error {
        let kinds = RiskKinds::unaccepted(risks);
        let text = format!("{error}. To take this risk, repeat the command with --accept {kinds}");
        let mut status = Status::new(code(&error), text);
        let value = kinds.to_string().parse().expect("the names of the kinds are ASCII");
        status.metadata_mut().insert(proto::RISKS_KEY, value);
        return status;
    }
    let status = Status::new(code(&error), error.to_string());
    match error.missing() {
        Some(missing) => proto::reason::with_missing(status, &missing),
        None => status,
    }
}

fn code(error: &Error) -> Code {
    match error {
        Error::Invalid(_) | Error::Filter(_) | Error::Ambiguous { .. } | Error::Objects(_) => {
            Code::InvalidArgument
        }
        Error::NotFound { .. }
        | Error::NoServiceOrTask(_)
        | Error::NoNetwork { .. }
        | Error::Unknown { .. }
        | Error::NoImage { .. } => Code::NotFound,
        Error::NameTaken { .. } | Error::Exists { .. } => Code::AlreadyExists,
        // The client can retry with the new version. Docker Swarm returns the vague Unknown.
        Error::Stale { .. } => Code::Aborted,
        Error::Precondition(_) | Error::Risks(_) | Error::NoStack(_) | Error::Registry(_) => {
            Code::FailedPrecondition
        }
        Error::Unsupported(_) => Code::Unimplemented,
        // The last three are failures of requests that are passed to the leader.
        Error::NotReady | Error::Logs(_) | Error::Checks(_) | Error::Container(_) => {
            Code::Unavailable
        }
        Error::Token(_) | Error::Seal(_) => Code::Internal,
        Error::Propose(error) => propose_code(error),
    }
}

fn propose_code(error: &ProposeError) -> Code {
    match error {
        ProposeError::Refused(refusal) => match refusal.reason {
            RefusalReason::Malformed => Code::Internal,
            RefusalReason::Exists | RefusalReason::NameTaken => Code::AlreadyExists,
            RefusalReason::NotFound => Code::NotFound,
            RefusalReason::Stale => Code::Aborted,
            RefusalReason::Conflict | RefusalReason::InUse => Code::FailedPrecondition,
        },
        ProposeError::NoLeader | ProposeError::Shutdown | ProposeError::Interrupted => {
            Code::Unavailable
        }
        ProposeError::Timeout => Code::DeadlineExceeded,
        ProposeError::TooLarge { .. } => Code::InvalidArgument,
    }
}
