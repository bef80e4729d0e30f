//! Update settings of services, and update progress. As in Docker's JSON, zero can mean "not set".

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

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
