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
        }
    }

    fn decode(cause: Cause) -> Result<Self, ConvertError> {
        match cause {
            Cause::FailedTaskId(task) => Field::decode(task).map(Self::TaskFailed),
            Cause::AbandonedTaskId(task) => Field::decode(task).map(Self::TaskAbandoned),
            Cause::Errors(rates) => Ok(Self::Errors(rates.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::TaskId;
    use types::update::UpdateState;

    use super::*;

    const TASK: &str = "0000000000000000000000002";

    #[test]
    fn cause_of_a_task_survives_an_earlier_release_and_ignores_its_output() {
        let output = format!("exit code 1: No such container: {TASK}: the container was lost");
        for (cause, detail, heading) in [
            (TaskCause::Exited(1), "", "task: non-zero exit (1)"),
            (TaskCause::Exited(137), "out of memory", "task: non-zero exit (137): "),
            (TaskCause::Unhealthy, &output, "unhealthy container: "),
            (TaskCause::Lost, "no shim", "the container was lost: "),
            (TaskCause::Missing, TASK, "No such container: "),
        ] {
            let err = cause.error(detail);
            assert_eq!(err, format!("{heading}{detail}"));
            assert_eq!(cause.detail(&err), detail);
            let status = TaskStatus {
                state: TaskState::Failed,
                err,
                cause: Some(cause),
                ..TaskStatus::default()
            };
            let sent = objects::TaskStatus::from(&status);
            for message in [objects::TaskStatus { cause: None, ..sent.clone() }, sent] {
                assert_eq!(TaskStatus::try_from(message).unwrap(), status);
            }
        }
    }

    #[test]
    fn other_errors_are_no_loss() {
        for (state, cause, err) in [
            (TaskState::Failed, None, "starting container failed: the container was lost: x"),
            (TaskState::Failed, None, "No such container: db"),
            (TaskState::Failed, Some(TaskCause::Other), "the container was lost: x"),
            (TaskState::Starting, None, "the container was lost: x"),
            (TaskState::Rejected, None, "the container was lost: x"),
        ] {
            let status = TaskStatus { state, cause, err: err.to_owned(), ..TaskStatus::default() };
            assert_eq!(TaskStatus::try_from(objects::TaskStatus::from(&status)).unwrap(), status);
        }
    }

    #[test]
    fn cause_of_an_update_survives_an_earlier_release_and_ignores_remarks() {
        use UpdateState::{Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating};
        let task = TaskId::from_number(2);
        let failed = Some(UpdateCause::TaskFailed(task));
        let failure = format!("due to failure or early termination of task {TASK}");
        let rates = ErrorRates { requests: 40, candidate_permille: 125, stable_permille: 0 };
        let errors = "due to errors in 12.5% of 40 requests to new tasks (stable: 0.0%)";
        let ended =
            format!("update paused, because task {TASK} has ended and will not be restarted");
        for (state, cause, headline) in [
            (Updating, None, "update in progress".to_owned()),
            (RollbackStarted, None, "manually requested rollback".to_owned()),
            (Paused, failed, format!("update paused {failure}")),
            (Paused, Some(UpdateCause::TaskAbandoned(task)), ended),
            (
                RollbackStarted,
                Some(UpdateCause::Errors(rates)),
                format!("update rolled back {errors}"),
            ),
            (RollbackPaused, failed, format!("rollback paused {failure}")),
            (RollbackCompleted, failed, format!("rollback completed {failure}")),
        ] {
            let plain = UpdateStatus::default().with_state(state, cause);
            assert_eq!(plain.message, headline);
            let remark = format!("waiting for web.1: update paused {errors}");
            for status in [plain.clone().with_remark(Some(&remark)), plain] {
                let sent = status.encode();
                for message in [objects::UpdateStatus { cause: None, ..sent.clone() }, sent] {
                    assert_eq!(UpdateStatus::decode(message).unwrap(), status);
                }
            }
        }
    }
}
