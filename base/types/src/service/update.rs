//! Update settings of services, and update progress. As in Docker's JSON, zero can mean "not set".

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::route::RequestCounts;
use crate::{ServiceId, TaskId, Timestamp};

/// The default of [`UpdateConfig::monitor`], as in Docker.
pub const MONITOR_DEFAULT: Duration = Duration::from_secs(5);

/// Settings for updates and rollbacks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    /// Maximum number of slots updated simultaneously; 0 means all.
    pub parallelism: u64,
    /// Time between the start of a new task and the update of the next slot.
    #[serde(with = "crate::duration")]
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// How long each new task is watched for failures.
    #[serde(with = "crate::duration")]
    pub monitor: Duration,
    /// The share of failed tasks that an update tolerates, from 0 to 1.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: MONITOR_DEFAULT,
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}

/// Action when the share of failed tasks exceeds [`UpdateConfig::max_failure_ratio`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureAction {
    /// Pause the update and keep all tasks.
    #[default]
    Pause,
    /// Update the remaining slots nevertheless.
    Continue,
    /// Roll back to the previous spec.
    Rollback,
}

/// Order in which the old and new tasks of a slot stop and start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    /// Stop the old task before starting the new one.
    #[default]
    StopFirst,
    /// Start the new task before stopping the old one.
    StartFirst,
}

/// Progress of the last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub started_at: Timestamp,
    /// End time; zero while the update is in progress.
    pub completed_at: Timestamp,
    /// Description for users.
    pub message: String,
    /// The failure that has paused the update or rolled it back. Docker's JSON has no such field.
    #[serde(skip)]
    pub cause: Option<UpdateCause>,
}

impl UpdateStatus {
    /// The status of an update or rollback that begins now.
    #[must_use]
    pub fn begin(state: UpdateState, now: Timestamp) -> Self {
        Self { started_at: now, ..Self::default() }.with_state(state, None)
    }

    /// The same update in another state, with the message for that state.
    #[must_use]
    pub fn with_state(&self, state: UpdateState, cause: Option<UpdateCause>) -> Self {
        Self { state, cause, ..self.clone() }.with_remark(None)
    }

    /// Replaces the part of the message after its headline, such as the reason for a wait.
    #[must_use]
    pub fn with_remark(self, remark: Option<&str>) -> Self {
        let message = match remark {
            Some(remark) => format!("{}; {remark}", self.headline()),
            None => self.headline(),
        };
        Self { message, ..self }
    }

    /// The part of the message that says for what the update waits.
    #[must_use]
    pub fn remark(&self) -> Option<&str> {
        self.message.strip_prefix(&self.headline())?.strip_prefix("; ")
    }

    /// The start of the message, except during the steps of a trial. A status that was stored
    /// without its cause only has this text, so it must not change.
    #[must_use]
    pub fn headline(&self) -> String {
        let event = match self.state {
            UpdateState::Updating => "update in progress",
            UpdateState::Paused => "update paused",
            UpdateState::Completed => "update completed",
            UpdateState::RollbackStarted if self.cause.is_none() => "manually requested rollback",
            UpdateState::RollbackStarted => "update rolled back",
            UpdateState::RollbackPaused => "rollback paused",
            UpdateState::RollbackCompleted => "rollback completed",
        };
        match self.cause {
            None => event.to_owned(),
            Some(UpdateCause::TaskFailed(task)) => {
                format!("{event} due to failure or early termination of task {task}")
            }
            Some(UpdateCause::TaskAbandoned(task)) => {
                format!("{event}, because task {task} has ended and will not be restarted")
            }
            Some(UpdateCause::DependencyFailed(_)) => {
                format!("{event}, because a dependency has failed")
            }
            Some(UpdateCause::Errors(rates)) => format!(
                "{event} due to errors in {:.1}% of {} requests to new tasks (stable: {:.1}%)",
                f64::from(rates.candidate_permille) / 10.0,
                rates.requests,
                f64::from(rates.stable_permille) / 10.0,
            ),
        }
    }
}

/// The reason why an update or a rollback has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateCause {
    /// This new task has failed or ended early.
    TaskFailed(TaskId),
    /// This candidate of a trial has ended, and its restart policy allows no other.
    TaskAbandoned(TaskId),
    /// The candidates of a trial have answered too many requests with an error.
    Errors(ErrorRates),
    /// The deployment of this service, which had to succeed first, has failed.
    DependencyFailed(ServiceId),
}

/// The shares of failed requests on both sides of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorRates {
    /// The number of requests to the candidates.
    pub requests: u64,
    pub candidate_permille: u32,
    pub stable_permille: u32,
}

impl From<RequestCounts> for ErrorRates {
    fn from(counts: RequestCounts) -> Self {
        let (candidate, stable) = counts.error_rates();
        let permille = |percent: f64| (percent * 10.0).round_ties_even() as u32;
        Self {
            requests: counts.candidate,
            candidate_permille: permille(candidate),
            stable_permille: permille(stable),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Slots are being updated or monitored.
    #[default]
    Updating,
    /// Paused after failures, until a user retries the update, replaces it or rolls it back.
    Paused,
    /// All slots have the new spec.
    Completed,
    /// The rollback to the previous spec is in progress.
    RollbackStarted,
    /// The rollback was paused after failures.
    RollbackPaused,
    /// All slots have the previous spec again.
    RollbackCompleted,
}
