//! Deployments: the numbered changes of a service or stack, to which a rollback can return.

use crate::{ChangePlan, SecretBytes, Timestamp};

/// Number of deployments in a history, including the present one.
pub const DEPLOYMENTS_MAX: usize = 10;

/// The change that has led to the present settings of a service or stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// From 1.
    pub number: u64,
    /// Zero if it is unknown. The services that a stack changes have the time of its deployment.
    pub created_at: Timestamp,
    /// The user as in the audit log; empty if there was none, or if it is unknown.
    pub user: String,
    /// The number of the deployment to which it returns, if it is a rollback.
    pub restores: Option<u64>,
    /// Whether the leader has started it, because an update failed.
    pub is_automatic: bool,
    /// The result of the deployment that it has replaced. So no result needs a write of its own.
    pub replaced: Outcome,
    /// The encoded changes of a stack. Those of a service follow from its specs.
    pub changes: SecretBytes,
}

impl Deployment {
    /// Stands for the settings that an earlier version of swarmd has stored.
    #[must_use]
    pub fn unrecorded(created_at: Timestamp) -> Self {
        Self {
            number: 1,
            created_at,
            ..Self::default()
        }
    }

    /// The number of the deployment that has introduced its settings.
    #[must_use]
    pub fn origin(&self) -> u64 {
        self.restores.unwrap_or(self.number)
    }

    /// The automatic rollback of this deployment.
    #[must_use]
    pub fn reverted(&self, now: Timestamp) -> Self {
        Self {
            number: self.number + 1,
            created_at: now,
            restores: (self.number > 1).then(|| self.number - 1),
            is_automatic: true,
            replaced: Outcome::Failed,
            ..Self::default()
        }
    }
}

/// The result of a deployment. That of a stack is the highest one of its services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Succeeded,
    /// It is in progress, or was replaced before it had a result.
    #[default]
    Unfinished,
    Failed,
}

/// A deployment as users see it in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeploymentView {
    pub number: u64,
    pub created_at: Timestamp,
    /// Empty for callers that may not read the audit log.
    pub user: String,
    pub restores: Option<u64>,
    pub is_automatic: bool,
    pub outcome: Outcome,
    /// The objects and fields that it has changed.
    pub changes: ChangePlan,
    /// Step and share of its open trials; empty without one.
    pub trial: String,
}
