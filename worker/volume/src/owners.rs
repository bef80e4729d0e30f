//! The services that own the volumes of this node. Each volume has a record on disk, so that its
//! data is protected while no task uses it and no manager answers.
//!
//! ```text
//! event                                           ownership afterward
//! a user or a container creates the volume        no owners
//! it arrives by a move, a restore or an import    unknown
//! its record is missing or damaged                unknown
//! a task mounts it                                the task's service is added
//! the leader lists it                             as listed, unless the list is older than the record
//! the node is in no swarm                         former owners if it had any, until it gets new ones
//! ```

use std::collections::BTreeSet;

use types::TaskId;
use types::volume_owner::{OwnerList, Ownership, VolumeOwner};

use crate::VolumeStore;
use crate::owner_record::{OwnerRecord, Revision};
use crate::store::Activity;
use crate::volume::Volume;

impl VolumeStore {
    /// Adopts the owners that the leader has listed. Blocks.
    pub fn set_owners(&self, list: &OwnerList) {
        self.shared.lock().is_without_swarm = false;
        self.shared.lock().listed = list.volumes.keys().cloned().collect();
        let revision = Revision { recovered_at: list.recovered_at, version: list.version };
        for (name, owners) in &list.volumes {
            // The task of a removed service still writes while it stops.
            if !owners.is_empty() || !self.may_have_running_task(name) {
                self.change_owners(name, |record| record.after_listing(owners, revision));
            }
        }
    }

    /// Whether a volume has owners, and a task that is not known to have ended.
    fn may_have_running_task(&self, name: &str) -> bool {
        let state = self.shared.lock();
        state.volumes.get(name).is_some_and(Volume::is_kept)
            && state.users_of(name).any(|user| !user.is_local && user.activity != Activity::Idle)
    }

    /// Adds the service of a task that mounts a volume. The leader's list may come later. Blocks.
    pub fn add_owner(&self, name: &str, owner: &VolumeOwner) {
        let has_changed = self.change_owners(name, |record| {
            let known = record.ownership.owners();
            known.iter().all(|other| other.service != owner.service).then(|| OwnerRecord {
                ownership: Ownership::Known(known.iter().chain([owner]).cloned().collect()),
                listed_in: record.listed_in,
            })
        });
        if has_changed {
            // The service may already be removed, so the latest list has to be applied again.
            self.shared.notify();
        }
    }

    /// Ends all ownership, because the node is in no swarm. Prunes still keep the data. Blocks.
    pub fn clear_owners(&self) {
        self.shared.lock().is_without_swarm = true;
        self.shared.lock().listed.clear();
        let names: Vec<String> = self.shared.lock().volumes.keys().cloned().collect();
        for name in names {
            self.change_owners(&name, |record| Some(record.without_swarm()));
        }
    }

    /// Sets the volumes to which a local container writes: none, once it has ended.
    pub fn set_local_writes(&self, container: TaskId, names: BTreeSet<String>) {
        let mut state = self.shared.lock();
        if !names.is_empty() {
            state.local_writes.insert(container, names);
        } else if state.local_writes.remove(&container).is_none() {
            return;
        }
        drop(state);
        self.shared.notify();
    }

    /// Replaces the record of a volume, if this node has the volume. Returns whether it has changed.
    fn change_owners(
        &self,
        name: &str,
        change: impl FnOnce(&OwnerRecord) -> Option<OwnerRecord>,
    ) -> bool {
        let _writing = self.shared.begin_write();
        let mut state = self.shared.lock();
        let Some(Volume { task: None, owners, .. }) = state.volumes.get_mut(name) else {
            return false;
        };
        let Some(record) = change(owners).filter(|record| record != owners) else { return false };
        owners.clone_from(&record);
        drop(state);
        if let Err(error) = self.shared.directory.save_owners(name, &record) {
            tracing::warn!(volume = name, %error, "failed to record the owners of a volume");
        }
        true
    }
}
