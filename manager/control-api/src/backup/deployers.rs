//! The part of the backups that a deployer may know: those of its own services, without the
//! address of the repository. The errors of restic name that address, so they are hidden too.

use types::Service;
use types::backup::{BackupList, BackupRecord, HIDDEN_ADDRESS, Snapshot};

use crate::{ControlApi, Error, key};

const HIDDEN_ERROR: &str = "only an operator can read the cause, with `swarmctl backup ls`";

impl ControlApi {
    /// Tells which snapshots in the repository with this name the caller may list.
    pub fn snapshot_filter(&self, name: &str) -> Result<impl Fn(&Snapshot) -> bool + use<>, Error> {
        let mut generation_min = 0;
        if self.deployer.is_some() {
            if name.is_empty() {
                let problem = "a deployer cannot list the snapshots of the swarm";
                return Err(Error::Precondition(problem.to_owned()));
            }
            let state = self.state();
            let found = state.service_by_name(name).filter(|service| service.spec.name == name);
            let service = found.ok_or_else(|| key::not_found(store::Kind::Service, name))?;
            // The earlier snapshots can be those of a removed service of someone else.
            generation_min = service.meta.created_at.since(types::Timestamp::default()).as_secs();
        }
        Ok(move |snapshot: &Snapshot| snapshot.generation >= generation_min)
    }

    /// Whether the caller may start the backup of a record. `service` is its service, if the caller
    /// sees that.
    pub(super) fn may_start_backup(&self, service: Option<&Service>) -> Result<bool, Error> {
        if self.deployer.is_none() {
            return Ok(true);
        }
        let stack = service.and_then(|service| service.spec.labels.get(types::stack::STACK_LABEL));
        let Some(stack) = stack else { return Ok(false) };
        self.check_open_stack(&self.store.state(), stack).map(|()| true)
    }
}

/// Reduces a list of the deployer's own state, which still has the record of the swarm.
pub(super) fn confine(list: &mut BackupList) {
    if !list.address.is_empty() {
        HIDDEN_ADDRESS.clone_into(&mut list.address);
    }
    list.backups.retain(|view| view.record.subject.service.is_some());
    list.backups.iter_mut().for_each(|view| hide_errors(&mut view.record));
}

pub(super) fn hide_errors(record: &mut BackupRecord) {
    let result = &mut record.result;
    let of_health = result.health.damage.iter_mut().chain(&mut result.health.error);
    let of_test = record.test.failure.iter_mut().map(|failure| &mut failure.error);
    for error in of_health.chain(of_test).chain([&mut result.error]) {
        if !error.is_empty() {
            HIDDEN_ERROR.clone_into(error);
        }
    }
}
