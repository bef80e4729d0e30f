//! Conversions of the statuses of tasks and updates.

use types::TaskStatus;
use types::task::TaskCause;
use types::update::{ErrorRates, UpdateCause, UpdateStatus};

use super::message::{messages, plain_messages};
use super::{ConvertError, Field};
use crate::objects;
use crate::objects::task_cause::Kind;
use crate::objects::update_status::Cause;

plain_messages! {
    ErrorRates = objects::ErrorRates { requests, candidate_permille, stable_permille }
}

messages! {
    default TaskStatus = objects::TaskStatus {
        state, timestamp, message, err, cause, container_status, applied_at,
    }
    required UpdateStatus = objects::UpdateStatus {
        state, started_at, completed_at, message, cause,
    }
}

impl From<TaskCause> for objects::TaskCause {
    fn from(cause: TaskCause) -> Self {
        cause.encode()
    }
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
