//! Scheduled backups: nodes save the volumes of services in restic repositories, and the leader
//! saves the swarm itself.
//!
//! The label `swarm.backup` has the [`BackupSettings`] of a service. The cluster stores a
//! [`BackupRecord`] for each of its slots. The node of the slot's task receives a [`BackupOrder`],
//! keeps the schedule by itself, and returns a [`BackupResult`].

mod health;
mod log;
mod paths;
mod repository;
mod retention;
mod settings;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use health::{Health, RestoreTest, TEST_PERIOD, TestFailure, TestOrder, TestResult};
pub use log::{
    Database, LOG_DELAY_MAX, LogOrder, LogPosition, LogRecord, LogReport, LogSource, Replay,
    snapshot_for,
};
pub use paths::{PathRefusal, SavedPath, bound_paths, overlap};
pub use repository::{IMAGE_DEFAULT, Repository, SWARM_REPOSITORY};
pub use retention::Retention;
pub use settings::{BackupSettings, PathOptions};
pub use snapshot::{Line, Release, Snapshot, later_branch, newest, rank, rival};

use crate::{Labels, NodeId, ServiceId, TaskId, Timestamp};

/// The name of the swarm's own record in lists.
pub const SWARM_RECORD: &str = "(swarm)";

/// The address of the repositories, as a deployer sees it.
pub const HIDDEN_ADDRESS: &str = "(hidden)";

pub const DAY: Duration = Duration::from_hours(24);

/// The destination of backups, and their last results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// As in [`Repository`]. These two contain no credentials.
    pub address: String,
    pub image: String,
    /// The [`Repository`] with the key and all credentials, encrypted like a secret.
    pub sealed: Vec<u8>,
    /// The time at which `address` was set. Results for an earlier address are ignored.
    pub set_up_at: Timestamp,
    pub records: Vec<BackupRecord>,
    /// See [`Repository::lines`]. It can lack the present line, which the cluster always knows.
    pub lines: Vec<Line>,
    /// Whether the swarm was restored for a drill, and so writes to no repository.
    pub is_drill: bool,
    /// Whether restore tests only run on request.
    pub skips_tests: bool,
    /// Whether the data that no label names is saved too. An upgraded swarm gets this from
    /// `swarmctl upgrade --finish`.
    pub saves_all: bool,
}

impl Backups {
    /// The records that share the repository of a subject, sorted by slot.
    pub fn siblings(&self, subject: Subject) -> impl Iterator<Item = &BackupRecord> {
        self.records.iter().filter(move |record| record.subject.service == subject.service)
    }

    /// The end of the last restore test that could not read data in the repository of a subject.
    #[must_use]
    pub fn unreadable_at(&self, subject: Subject) -> Timestamp {
        let tests = self.siblings(subject).map(|record| &record.test);
        let failed =
            tests.filter(|test| test.failure.as_ref().is_some_and(|failure| failure.is_unreadable));
        failed.map(|test| test.ended_at).max().unwrap_or_default()
    }

    #[must_use]
    pub fn record(&self, subject: Subject) -> Option<&BackupRecord> {
        self.records.iter().find(|record| record.subject == subject)
    }

    pub fn record_mut(&mut self, subject: Subject) -> Option<&mut BackupRecord> {
        self.records.iter_mut().find(|record| record.subject == subject)
    }
}

/// The slot of a service whose volumes are saved together. The default is the swarm itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub service: Option<ServiceId>,
    pub slot: u64,
}

impl Subject {
    pub const SWARM: Self = Self { service: None, slot: 0 };
}

/// The state of the backups of one subject.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecord {
    pub subject: Subject,
    /// Such as `db.1`, or [`SWARM_RECORD`].
    pub name: String,
    pub every: Duration,
    /// The time from which backups are expected. Not set while the service lacks this slot, and in
    /// a drill.
    pub expected_since: Timestamp,
    pub is_late: bool,
    /// Counts the requests for a backup outside of the schedule.
    pub requests: u64,
    pub result: BackupResult,
    /// The task that its node stops unless the managers renew its lease.
    pub lease: Option<Lease>,
    pub test: RestoreTest,
    /// With `failover`: set while no ready node has the data.
    pub absence: Option<Absence>,
    /// The last failover, as long as users should hear of it.
    pub failover: Option<Failover>,
    /// Only PostgreSQL has one.
    pub log: Option<LogRecord>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Absence {
    pub since: Timestamp,
    /// Whether the backup was already late then, which prevents a failover.
    pub was_late: bool,
}

/// The cost of an automatic restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failover {
    pub move_id: u64,
    /// The node that had the data.
    pub node: NodeId,
    /// The writes between these two times may be lost.
    pub saved_at: Timestamp,
    pub lost_at: Timestamp,
    /// The names under which that node keeps its volumes; empty if it has lost them.
    pub old_copies: Vec<String>,
}

impl BackupRecord {
    /// The time from which the backup is late: twice its interval after the last success.
    #[must_use]
    pub fn late_at(&self) -> Option<Timestamp> {
        let since = self.expected_since.max(self.result.saved_at);
        self.expected_since.is_set().then(|| since.plus(self.every.saturating_mul(2)))
    }

    #[must_use]
    pub fn has_snapshot(&self) -> bool {
        !self.result.snapshot.is_empty()
    }

    /// Whether a check or a test has shown that a restore can fail.
    #[must_use]
    pub fn is_unrestorable(&self) -> bool {
        self.result.health.damage.is_some() || self.test.failure.is_some()
    }

    /// A clause for users about the most serious failure.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let BackupResult { health, error, .. } = &self.result;
        match &self.test.failure {
            _ if !error.is_empty() => Some(error.clone()),
            Some(failure) if health.damage.is_none() => {
                Some(format!("its restore test has failed: {}", failure.error))
            }
            _ => health.problem(),
        }
    }

    #[must_use]
    pub fn state(&self) -> BackupState {
        if self.is_late {
            BackupState::Late
        } else if self.problem().is_some() {
            BackupState::Failed
        } else if !self.expected_since.is_set() {
            BackupState::Stopped
        } else if self.has_snapshot() {
            BackupState::Ok
        } else {
            BackupState::Waiting
        }
    }
}

/// The summary of a [`BackupRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupState {
    /// The last attempt, a check or a restore test has failed, but the backup is not late.
    Failed,
    Late,
    Ok,
    /// No backups are expected.
    Stopped,
    /// The first backup has not ended yet.
    Waiting,
}

impl BackupState {
    /// One word for lists.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Late => "late",
            Self::Ok => "ok",
            Self::Stopped => "stopped",
            Self::Waiting => "waiting",
        }
    }
}

/// The last successful backup, and the outcome of the last attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupResult {
    /// The ID of the last snapshot; empty if there is none.
    pub snapshot: String,
    /// The moment that it shows.
    pub saved_at: Timestamp,
    /// See [`Snapshot::generation`].
    pub generation: u64,
    /// The node on which it was made.
    pub node: Option<NodeId>,
    /// The volumes that it has. No task of the slot starts without them.
    pub volumes: BTreeSet<String>,
    /// The time for which the containers were paused.
    pub pause: Duration,
    /// The reason why the last attempt has failed; empty if it has succeeded.
    pub error: String,
    /// The value of [`BackupRecord::requests`] when the last attempt began.
    pub served_requests: u64,
    /// See [`Snapshot::counter`]; 0 without one.
    pub counter: u64,
    /// Whether the snapshot was made after the slot had stopped, so that it needs no further one.
    pub is_final: bool,
    pub health: Health,
    /// The space that the volumes occupy.
    pub disk_bytes: u64,
    /// The size up to which their second copy fits on the disk; 0 without a limit.
    pub disk_bytes_max: u64,
    /// The absolute paths and the waiting volumes, as the last attempt has found them.
    pub paths: Vec<SavedPath>,
    /// See [`Snapshot::log`].
    pub log: LogPosition,
}

/// The answer to a [`BackupOrder`], from which it has the first three fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotResult {
    pub task: Option<TaskId>,
    /// It only counts without a task, which otherwise names the slot.
    pub subject: Subject,
    pub set_up_at: Timestamp,
    pub result: BackupResult,
}

/// The permission for a task to run for this time without a renewal. Zero means without a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub task: TaskId,
    pub duration: Duration,
}

/// Makes a node save the volumes of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupOrder {
    /// The running task; `None` if the service has given up the slot, as after a scale to 0.
    pub task: Option<TaskId>,
    pub record: BackupRecord,
    pub settings: BackupSettings,
    /// A shell command that runs in the task first; empty if there is none.
    pub command: String,
    pub volumes: BTreeSet<String>,
    pub generation: u64,
    pub repository: Repository,
    /// See [`Backups::set_up_at`].
    pub set_up_at: Timestamp,
    /// Whether this slot checks, repairs and prunes the repository of its service. Only one does.
    pub may_prune: bool,
    /// Whether it creates a missing repository. After a first backup, that is an error instead.
    pub may_create: bool,
    /// See [`Backups::unreadable_at`].
    pub unreadable_at: Timestamp,
    /// The present deployment.
    pub release: Release,
    /// The absolute paths that are saved with the volumes.
    pub paths: BTreeSet<String>,
    /// The volumes and paths that no user has named and no backup has had. A large one waits.
    pub unnamed: BTreeSet<String>,
}

/// The part of a volume move whose data comes from a snapshot or a trash instead of from the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restore {
    pub subject: Subject,
    /// The name of the service, and without an `origin` also that of the repository.
    pub service_name: String,
    /// The start of the snapshot's ID; empty for the [`newest`] one.
    pub snapshot: String,
    /// The volumes in the snapshot.
    pub volumes: Vec<RestoredVolume>,
    pub kind: RestoreKind,
    /// `None` if the service and its volumes were saved under their present names.
    pub origin: Option<Origin>,
    /// Whether the migrations since the snapshot run again, if the present program needs them.
    pub repeats_migrations: bool,
    /// Their names, from the switch on.
    pub migrations: Vec<String>,
    /// The absolute paths that the target replaces. With these, `volumes` can be empty.
    pub paths: BTreeSet<String>,
    /// Set in a return of a stack's data. With entries of a trash, there is no subject.
    pub stack_return: Option<crate::deployment::ReturnOrder>,
    /// `None` for the snapshot alone.
    pub replay: Option<Replay>,
}

impl Restore {
    /// The node whose trash has the data. `None` if it comes from a snapshot.
    #[must_use]
    pub fn trash_node(&self) -> Option<crate::NodeId> {
        self.stack_return.as_ref()?.trash_node()
    }

    /// The name that a volume has in the snapshot.
    #[must_use]
    pub fn saved_name<'a>(&'a self, volume: &'a str) -> &'a str {
        let saved = self.origin.as_ref().and_then(|origin| origin.volumes.get(volume));
        saved.map_or(volume, String::as_str)
    }
}

/// The names under which the data of a restore was saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The service whose repository has the snapshot.
    pub service: String,
    /// The volumes in the snapshot, by the names that they have now.
    pub volumes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredVolume {
    pub name: String,
    pub labels: Labels,
}

/// Decides when the restored copy becomes the valid one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestoreKind {
    /// After the source has reported that the tasks have ended.
    #[default]
    Replace,
    /// Also without the source: a user has confirmed that it is switched off.
    SwitchedOff,
    /// Without the source, whose lease has ended. If it returns first, its copy stays valid.
    Failover,
    /// Never: the volumes get other names, and the tasks continue.
    Copy,
}

/// The scheduled backups of a swarm.
#[derive(Clone, Debug, Default)]
pub struct BackupList {
    /// Empty before `backup setup`, and [`HIDDEN_ADDRESS`] for a deployer.
    pub address: String,
    pub backups: Vec<BackupView>,
    /// The names of the services with a local volume that no service saves.
    pub unsaved_services: Vec<String>,
    /// See [`Backups::is_drill`].
    pub is_drill: bool,
    /// See [`Backups::saves_all`].
    pub saves_all: bool,
}

/// A record as users see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupView {
    pub record: BackupRecord,
    /// The name of the service; empty for the swarm.
    pub service: String,
    /// The hostname of the node that has the data.
    pub node: String,
    /// Whether a backup can begin, because a task runs, or a ready node has the stopped volumes.
    pub is_running: bool,
    /// Whether no ready node has the data.
    pub is_lost: bool,
    /// Whether the service has `failover`, but its running task has no lease.
    pub lacks_lease: bool,
    /// The hostname of the node of the last restore test.
    pub test_node: String,
    /// The hostname of the node that receives the log.
    pub log_node: String,
}

impl BackupView {
    /// The state of the log for lists; empty without one.
    #[must_use]
    pub fn log_state(&self) -> String {
        match &self.record.log {
            None => String::new(),
            Some(log) if log.is_current() => format!("current, on {}", self.log_node),
            Some(_) if !self.is_running => "ended".to_owned(),
            Some(log) if log.report.error.is_empty() => "starting".to_owned(),
            Some(log) => format!("behind: {}", log.report.error),
        }
    }
}
