//! The evidence that backups can be restored: checks of the repository, and restore tests.

use std::time::Duration;

use super::{DAY, Repository, Subject};
use crate::{NodeId, Timestamp};

/// The time between two restore tests of a slot.
pub const TEST_PERIOD: Duration = Duration::from_hours(30 * 24);
const TEST_RETRY_PAUSE: Duration = Duration::from_hours(1);

/// The state of a repository. One slot cares for it, and the records of all its slots have a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Rises with each change, so that an outdated report cannot clear any damage.
    pub revision: u64,
    /// The finding of a check. Only a successful check of all data clears it.
    pub damage: Option<String>,
    /// Whether the repair has removed the damaged data, and now needs a new snapshot.
    pub is_salvaged: bool,
    /// The reason why the last daily care, or the last repair, has failed.
    pub error: Option<String>,
    /// Whether the storage keeps the snapshots that restic removes.
    pub is_append_only: bool,
    pub care_due_at: Timestamp,
    /// The checks have read the parts of all days up to this time.
    pub checked_at: Timestamp,
    /// The end of the last restore test that could not read its snapshot.
    pub suspected_at: Timestamp,
    /// Whether all data must be checked because of that test.
    pub is_suspect: bool,
    pub repaired_at: Timestamp,
    /// The number of snapshots that have lost files in that repair.
    pub incomplete_snapshots: u64,
}

impl Health {
    /// Takes the other state if that is newer.
    pub fn merge(&mut self, other: &Self) {
        if other.revision > self.revision {
            self.clone_from(other);
        }
    }

    #[must_use]
    pub fn time_until_care(&self, now: Timestamp) -> Duration {
        let time = self.care_due_at.since(now);
        let is_clock_set_back = time > 2 * DAY;
        if is_clock_set_back { Duration::ZERO } else { time }
    }

    /// Makes a care or a repair that has failed due at once.
    pub fn retry(&mut self) {
        if self.error.is_some() || self.is_append_only {
            self.care_due_at = Timestamp::default();
        }
    }

    /// Makes a check of all data due, once for each value of [`super::Backups::unreadable_at`].
    pub fn suspect(&mut self, unreadable_at: Timestamp) {
        if unreadable_at.is_set() && unreadable_at != self.suspected_at && self.damage.is_none() {
            self.suspected_at = unreadable_at;
            self.is_suspect = true;
            self.care_due_at = Timestamp::default();
        }
    }

    /// A clause for users about damage, or else about a failed care.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        Some(match (&self.damage, &self.error) {
            (Some(damage), None) => {
                format!("the repository is damaged, and under repair: {damage}")
            }
            (Some(_), Some(error)) => {
                format!("the repository is damaged, and its repair has failed: {error}")
            }
            (None, Some(error)) => format!("the repository cannot be checked or pruned: {error}"),
            (None, None) => return None,
        })
    }
}

/// The restore tests of a slot, in which a node reads the whole snapshot that a restore would take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreTest {
    /// The time of the next test, or of the one that runs. It identifies that test.
    pub due_at: Timestamp,
    pub running_on: Option<NodeId>,
    pub passed_at: Timestamp,
    /// The end of the last test, to which the following fields belong.
    pub ended_at: Timestamp,
    pub node: Option<NodeId>,
    pub failure: Option<TestFailure>,
}

impl RestoreTest {
    /// Stores the outcome of the running test, and schedules the next one.
    pub fn end(&mut self, failure: Option<TestFailure>, now: Timestamp) {
        self.due_at = now.plus(match (&self.failure, &failure) {
            (_, None) => TEST_PERIOD,
            (None, Some(_)) => TEST_RETRY_PAUSE,
            (Some(_), Some(_)) => DAY,
        });
        if failure.is_none() {
            self.passed_at = now;
        }
        self.ended_at = now;
        self.node = self.running_on.take();
        self.failure = failure;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestFailure {
    pub error: String,
    /// Whether the node has found the snapshot, but could not read all of its data.
    pub is_unreadable: bool,
}

/// Makes a node run a restore test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestOrder {
    pub subject: Subject,
    /// See [`RestoreTest::due_at`].
    pub due_at: Timestamp,
    /// The counter of the last backup. The test fails if a restore would take an earlier one.
    pub counter: u64,
    pub repository: Repository,
    /// Set if the log must be replayed too.
    pub database: Option<super::Database>,
}

/// The answer to a [`TestOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestResult {
    pub subject: Subject,
    pub due_at: Timestamp,
    pub failure: Option<TestFailure>,
}
