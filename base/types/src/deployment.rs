//! Deployments: the numbered changes of a service or stack, to which a rollback can return.
//!
//! A service stores two specs: the present and the previous one. Its [`Rollout`] says which of them
//! has last run successfully ("worked"). While that is the previous spec, the deployment is in
//! progress, and that spec stays the target of a rollback. For example, `web:1` works, `web:2`
//! fails, and a user scales the service and deploys `web:3`: until `web:3` works, a rollback
//! returns to `web:1` with the new scale. [`TABLE`] has the effect of every command and event, and
//! [`verdict`] says whether a deployment has worked.

pub mod data;
pub mod progress;
pub mod release;
mod returned;
mod table;
pub mod verdict;

pub use self::returned::{COPIED_FROM_LABEL, DataReturn, ReturnOrder, ReturnedVolume, Saving};
pub use self::table::{Effect, Event, Phase, TABLE};
use crate::{ChangePlan, SecretBytes, Timestamp, Version};

/// Number of deployments in a history, including the present one.
pub const DEPLOYMENTS_MAX: usize = 10;

/// When a change was planned. The versions of the store give the order, because a clock can be set
/// back, and each leader has its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Zero if the change was stored before this field existed.
    pub version: Version,
    pub time: Timestamp,
}

impl Moment {
    #[must_use]
    pub fn is_after(self, other: Self) -> bool {
        if self.version.index == 0 || other.version.index == 0 {
            return self.time > other.time;
        }
        (self.version, self.time) > (other.version, other.time)
    }
}

/// The change that has led to the present settings of a service or stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// Position in the history, from 1.
    pub number: u64,
    /// The services that a stack changes share the time of its deployment. Zero if unknown.
    pub created_at: Timestamp,
    /// The version of the store in its [`Moment`].
    pub created_index: u64,
    /// The user as in the audit log; empty if there was none, or if it is unknown.
    pub user: String,
    /// The number of the deployment to which it returns, if it is a rollback.
    pub restores: Option<u64>,
    /// Whether the leader has started it, because an update failed.
    pub is_automatic: bool,
    /// The result of the deployment that it has replaced, for the history.
    pub replaced: Outcome,
    /// Whether this deployment is a user's rollback that has made the replaced one fail.
    pub rejects: bool,
    /// For a stack, its [`ChangePlan`] as protobuf. Empty for a service: its specs show them.
    pub changes: SecretBytes,
    /// The commit of the compose files, if they were deployed from a Git checkout.
    pub commit: Option<Commit>,
    /// Present for the rollback of a stack that also returns its data.
    pub data: Option<DataReturn>,
    /// Absent for a service, and for a stack whose client has not named its copies.
    pub saving: Option<Saving>,
    /// The other stack from which it takes its `data`, or else its images.
    pub source: Option<String>,
}

/// The state of a Git checkout.
/// `Display` writes the short form of `git describe --always --dirty`.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("{hash:.7}{}", if *has_changes { "-dirty" } else { "" })]
pub struct Commit {
    /// All hexadecimal digits of the hash.
    pub hash: String,
    /// Whether the checkout had changed or untracked files.
    pub has_changes: bool,
}

impl Commit {
    /// Whether the hash is one of SHA-1 or SHA-256.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        matches!(self.hash.len(), 40 | 64) && self.hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl Deployment {
    /// Placeholder for an object that was stored before deployments were recorded.
    #[must_use]
    pub fn unrecorded(created_at: Timestamp) -> Self {
        Self { number: 1, created_at, ..Self::default() }
    }

    #[must_use]
    pub fn moment(&self) -> Moment {
        Moment { version: Version { index: self.created_index }, time: self.created_at }
    }

    #[must_use]
    pub fn is_after(&self, other: &Self) -> bool {
        self.moment().is_after(other.moment())
    }

    /// Its own number or, for a rollback, the number of the deployment that it restores.
    #[must_use]
    pub fn origin(&self) -> u64 {
        self.restores.unwrap_or(self.number)
    }
}

/// The progress of the present deployment of a service, which changes while [`Deployment`] stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rollout {
    /// Success is final. A failed deployment can be tried again.
    pub outcome: Outcome,
    pub working: Working,
    /// The number of the deployment that has introduced the previous spec; 0 if it is unknown.
    pub previous_number: u64,
    /// Whether a further deployment would take the present spec as its working version, although
    /// the present deployment has not ended. That applies once the new tasks have replaced all
    /// others and are only being monitored, and during a rollback to a spec that has worked.
    pub has_taken_over: bool,
    /// Whether a failed version has started with a named volume or a writable bind mount. It may
    /// have migrated the data, so slots that a scale-up adds do not get the previous version.
    pub has_touched_data: bool,
    pub stage: Stage,
    /// The time of the stack's deployment, or of its retry, that has put the service into its
    /// sequence. Zero if it is in none.
    pub queued_at: Timestamp,
    /// The version of the store at that time.
    pub queued_index: u64,
    /// Whether the service runs once in a deployment of its stack: it is a job without a schedule,
    /// or another service waits for its completion.
    pub is_migration: bool,
    /// Whether the new tasks have run for the monitor period, and only their
    /// [longer watch](crate::Service::longer_watch) remains. Dependent services do not wait for it.
    pub has_passed_monitor: bool,
    /// When a deployment has last succeeded although its tasks had crashed before; zero if none has.
    pub recovered_at: Timestamp,
    /// The last spec version whose update does not wait for the members of a set or for migrations.
    pub stops_anyway_until: u64,
    /// Whether the files of its stack let it return after a failed [release].
    pub returns_with_release: bool,
    /// Whether its present version belongs to a [release] without a result, and may still return.
    pub may_return: bool,
}

/// The position of a service in the sequence of its stack's deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Its turn has come, or it is in no sequence.
    #[default]
    Free,
    /// Its dependencies are being deployed, or it is a migration whose previous run has not ended.
    Waiting,
    /// The deployment of a dependency has failed. It waits again when that one is retried.
    Blocked,
    /// It is a migration to which a rollback has returned. It does not run, and counts as completed.
    Skipped,
}

impl Stage {
    /// Whether tasks of the new version must not start yet.
    #[must_use]
    pub fn is_held(self) -> bool {
        matches!(self, Self::Waiting | Self::Blocked)
    }
}

impl Rollout {
    /// The beginning of its sequence.
    #[must_use]
    pub fn queued(&self) -> Moment {
        Moment { version: Version { index: self.queued_index }, time: self.queued_at }
    }

    /// The state after the tasks of the spec have worked.
    #[must_use]
    pub fn succeeded(self) -> Self {
        Self {
            outcome: Outcome::Succeeded,
            working: Working::Spec,
            has_taken_over: false,
            has_touched_data: false,
            has_passed_monitor: false,
            ..self
        }
    }
}

/// The spec of a service whose tasks have last worked: `previous_spec` or the present `spec`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Working {
    /// No task has worked yet, or the service is a job.
    #[default]
    Neither,
    Previous,
    Spec,
}

/// The stored result of a deployment, which selects the targets of rollbacks. The first crash makes
/// it `Failed`, long before the [`verdict`] gives up. A stack has the worst result of its services,
/// which sorts last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Succeeded,
    /// It is in progress, or was replaced before it had a result.
    #[default]
    Unfinished,
    Failed,
}

/// A deployment as users see it in a history. Fields without a comment are as in [`Deployment`].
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
    /// The progress of a running trial, such as `step 1/2: 5%`; empty if none runs.
    pub trial: String,
    /// For a rollback, the commit of the deployment that it restores.
    pub commit: Option<Commit>,
    /// Whether it is a rollback that has also returned data.
    pub returns_data: bool,
    pub source: Option<String>,
}
