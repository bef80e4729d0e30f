//! Deployments: the numbered changes of a service or stack, to which a rollback can return.
//!
//! A service stores two specs, its sides: the present and the previous one. Its [`Rollout`] says
//! which of them has last run successfully ("worked"). While that is the previous spec, the
//! deployment is in progress, and that spec stays the target of a rollback. For example, `web:1`
//! works, `web:2` fails, and a user scales the service and deploys `web:3`: a rollback then returns
//! to `web:1` with the new scale. [`TABLE`] has the effect of every command and event.

mod table;

pub use self::table::{Effect, Event, Phase, TABLE};
use crate::{ChangePlan, SecretBytes, Timestamp};

/// Number of deployments in a history, including the present one.
pub const DEPLOYMENTS_MAX: usize = 10;

/// The change that has led to the present settings of a service or stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// Position in the history, from 1.
    pub number: u64,
    /// Zero if unknown. If a stack has changed the service, the time of the stack's deployment.
    pub created_at: Timestamp,
    /// The user as in the audit log; empty if there was none, or if it is unknown.
    pub user: String,
    /// The number of the deployment to which it returns, if it is a rollback.
    pub restores: Option<u64>,
    /// Whether the leader has started it, because an update failed.
    pub is_automatic: bool,
    /// The result of the deployment that it has replaced, for the history.
    pub replaced: Outcome,
    /// Whether the replaced deployment has failed because a user has rolled it back.
    pub rejects: bool,
    /// The encoded changes of a stack. Empty for a service, whose changes follow from its specs.
    pub changes: SecretBytes,
}

impl Deployment {
    /// Placeholder for an object that an older daemon has stored without a deployment.
    #[must_use]
    pub fn unrecorded(created_at: Timestamp) -> Self {
        Self { number: 1, created_at, ..Self::default() }
    }

    /// Its own number or, for a rollback, the number of the deployment that it restores.
    #[must_use]
    pub fn origin(&self) -> u64 {
        self.restores.unwrap_or(self.number)
    }
}

/// The state of the present deployment of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rollout {
    /// Success is final. A failed deployment can be tried again.
    pub outcome: Outcome,
    pub working: Working,
    /// The number of the deployment that has introduced the previous spec; 0 if it is unknown.
    pub previous_number: u64,
    /// Whether the next deployment treats the present spec as working, although this one has not
    /// ended: its tasks have replaced all others and are only being monitored, or it is a rollback
    /// to a spec that has worked.
    pub has_taken_over: bool,
    /// Whether a failed version has started with a named volume or a writable bind mount. It may
    /// have migrated the data, so new slots then do not get the previous version.
    pub has_touched_data: bool,
}

impl Rollout {
    /// The state after the tasks of the spec have worked.
    #[must_use]
    pub fn succeeded(self) -> Self {
        Self {
            outcome: Outcome::Succeeded,
            working: Working::Spec,
            has_taken_over: false,
            has_touched_data: false,
            ..self
        }
    }
}

/// The side of a service whose version of the tasks has last worked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Working {
    /// No task has worked yet, or the service is a job.
    #[default]
    Neither,
    Previous,
    Spec,
}

/// The result of a deployment. A stack has the worst result of its services, which sorts last.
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
    /// Whether it has failed because a user has rolled it back.
    pub is_rejected: bool,
    /// The objects and fields that it has changed.
    pub changes: ChangePlan,
    /// The progress of its running canary deployments, such as `step 1/2: 5%`; empty without one.
    pub trial: String,
}
