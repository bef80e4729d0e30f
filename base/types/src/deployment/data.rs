//! Rollbacks that also return the data of a stack. The order matters: a new version would migrate
//! the returned data again, and an old one would refuse the present schema.
//!
//! ```text
//! Planned   the client selects a saved copy for each volume, and asks the user
//! Copying   the managers have stored moves, whose targets duplicate the copies while the stack runs
//! Stopped   all duplicates are durable, so one transaction stores the earlier specs and stops them
//! Started   the tasks have ended, so one transaction switches all moves and starts the services
//! ```
//!
//! The leader takes the last two steps, so the client only waits. A failure during `Copying` cancels
//! all moves, and leaves the present deployment with its data.

use super::{DataReturn, Outcome, Rollout, Saving, Working};
use crate::stack::saving::WrittenData;
use crate::volume_view::VolumeView;
use crate::{ChangePlan, Service, Timestamp};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataProgress {
    #[default]
    Planned,
    Copying,
    Stopped,
    Started,
}

/// The state of a rollback with data, as the managers report it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DataRollback {
    pub plan: ChangePlan,
    pub progress: DataProgress,
    /// That of the request, unless another return of the stack is under way.
    pub attempt: u64,
    /// The number of the present deployment.
    pub present: u64,
    pub data: DataReturn,
    /// The copies of the release that has followed the target. `None` if that has recorded none.
    pub recorded: Option<Saving>,
    /// The creation times of the target, and of those following deployments whose data suits it too.
    pub suitable: Vec<Timestamp>,
    /// The volumes and paths that the services write after the rollback.
    pub written: Vec<WrittenData>,
    /// Those of these volumes that could also return from a snapshot.
    pub volumes: Vec<VolumeView>,
}

impl Service {
    /// The service while the data of its stack returns. It forgets which version has worked, because
    /// no automatic rollback may start the later one with the returned data.
    #[must_use]
    pub fn stopped(self) -> Self {
        if self.is_migration() {
            return Self { is_stopped: true, ..self };
        }
        let old = self.rollout();
        let rollout = Rollout {
            outcome: old.outcome,
            working: Working::Neither,
            previous_number: old.previous_number,
            returns_with_release: old.returns_with_release,
            ..Rollout::default()
        };
        Self { is_stopped: true, rollout: Some(rollout), update_status: None, trial: None, ..self }
    }

    /// The service after its data has returned. Even an unchanged one must prove that it works.
    #[must_use]
    pub fn started(self) -> Self {
        let old = self.rollout();
        let outcome = if self.is_migration() { old.outcome } else { Outcome::Unfinished };
        Self { is_stopped: false, rollout: Some(Rollout { outcome, ..old }), ..self }
    }
}
