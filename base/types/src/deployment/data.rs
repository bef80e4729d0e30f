//! Rollbacks that also return the data of a stack. The order matters: a new version would migrate
//! the returned data again, and an old one would refuse the present schema.
//!
//! ```text
//! Planned   the client selects a saved copy for each volume, and asks the user
//! Stopped   one transaction stores the earlier specs, stops all services, and records the copies;
//!           when the tasks have ended, the client lets the nodes exchange the volumes
//! Started   the services start as in a first deployment, in the order of their dependencies
//! ```
//!
//! The specs keep their numbers of replicas, and the deployment has the selection. So any client
//! can finish a return that another one has begun.

use super::{DataReturn, Outcome, Rollout, Working};
use crate::volume_view::VolumeView;
use crate::{ChangePlan, Service, Timestamp};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataProgress {
    #[default]
    Planned,
    Stopped,
    Started,
}

/// The state of a rollback with data, as the managers report it after each step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DataRollback {
    pub plan: ChangePlan,
    pub progress: DataProgress,
    /// The number of the present deployment.
    pub present: u64,
    pub data: DataReturn,
    /// The creation times of the target, and of those following deployments whose data suits it too.
    pub suitable: Vec<Timestamp>,
    /// The volumes that the services use now, or after the rollback.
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
