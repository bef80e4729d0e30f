//! Conversions of the statuses of tasks and updates. One that arrives without a cause, from a node
//! or a file of an earlier release, gets it from [`legacy`].

use types::task::TaskCause;
use types::update::{ErrorRates, UpdateCause, UpdateStatus};
use types::{TaskState, TaskStatus};

use super::message::{absent, plain_messages};
use super::{ConvertError, Field, decode};
use crate::objects::task_cause::Kind;
use crate::objects::update_status::Cause;
use crate::{legacy, objects};

plain_messages! {
    ErrorRates = objects::ErrorRates { requests, candidate_permille, stable_permille }
}

impl From<&TaskStatus> for objects::TaskStatus {
    fn from(status: &TaskStatus) -> Self {
        Self {
            state: status.state.encode(),
            timestamp: status.timestamp.encode(),
            message: status.message.encode(),
            err: status.err.encode(),
            cause: status.cause.encode(),
            container_status: status.container_status.encode(),
            applied_at: status.applied_at.encode(),
        }
    }
}

impl TryFrom<objects::TaskStatus> for TaskStatus {
    type Error = ConvertError;

    fn try_from(status: objects::TaskStatus) -> Result<Self, ConvertError> {
        let state = decode("state", status.state)?;
        let cause = match status.cause {
            None if state == TaskState::Failed => legacy::task_cause(&status.err),
            cause => decode("cause", cause)?,
        };
        Ok(Self {
            state,
            timestamp: decode("timestamp", status.timestamp)?,
            message: status.message,
            err: status.err,
            cause,
            container_status: decode("container_status", status.container_status)?,
            applied_at: decode("applied_at", status.applied_at)?,
        })
    }
}

impl Field<Option<objects::TaskStatus>> for TaskStatus {
    absent!(default objects::TaskStatus);
}

/// A kind that only a later release knows is `Other`.
impl Field<objects::TaskCause> for TaskCause {
    fn encode(&self) -> objects::TaskCause {
        let (kind, exit_code) = match *self {
            Self::Exited(code) => (Kind::Exited, code),
            Self::Unhealthy => (Kind::Unhealthy, 0),
            Self::Lost => (Kind::Lost, 0),
            Self::Missing => (Kind::Missing, 0),
            Self::Other => (Kind::Other, 0),
        };
        objects::TaskCause { kind: kind.into(), exit_code }
    }

    fn decode(cause: objects::TaskCause) -> Result<Self, ConvertError> {
        Ok(match cause.kind() {
            Kind::Exited => Self::Exited(cause.exit_code),
            Kind::Unhealthy => Self::Unhealthy,
            Kind::Lost => Self::Lost,
            Kind::Missing => Self::Missing,
            Kind::Other => Self::Other,
        })
    }
}

impl Field<objects::UpdateStatus> for UpdateStatus {
    fn encode(&self) -> objects::UpdateStatus {
        objects::UpdateStatus {
            state: self.state.encode(),
            started_at: self.started_at.encode(),
            completed_at: self.completed_at.encode(),
            message: self.message.encode(),
            cause: self.cause.encode(),
        }
    }

    fn decode(status: objects::UpdateStatus) -> Result<Self, ConvertError> {
        let cause = match status.cause {
            None => legacy::update_cause(&status.message),
            cause => decode("cause", cause)?,
        };
        Ok(Self {
            state: decode("state", status.state)?,
            started_at: decode("started_at", status.started_at)?,
            completed_at: decode("completed_at", status.completed_at)?,
            message: status.message,
            cause,
        })
    }
}

impl Field<Cause> for UpdateCause {
    fn encode(&self) -> Cause {
        match self {
            Self::TaskFailed(task) => Cause::FailedTaskId(task.encode()),
            Self::TaskAbandoned(task) => Cause::AbandonedTaskId(task.encode()),
            Self::Errors(rates) => Cause::Errors(rates.into()),
            Self::DependencyFailed(service) => Cause::FailedDependencyId(service.encode()),
        }
    }

    fn decode(cause: Cause) -> Result<Self, ConvertError> {
        match cause {
            Cause::FailedTaskId(task) => Field::decode(task).map(Self::TaskFailed),
            Cause::AbandonedTaskId(task) => Field::decode(task).map(Self::TaskAbandoned),
            Cause::Errors(rates) => Ok(Self::Errors(rates.into())),
            Cause::FailedDependencyId(service) => {
                Field::decode(service).map(Self::DependencyFailed)
            }
        }
    }
}
