//! The stored owners of one volume.

use serde::{Deserialize, Serialize};
use types::Timestamp;
use types::volume_owner::{Ownership, VolumeOwner};

/// The content of `owners.json`. In the default, the owners are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerRecord {
    pub(crate) ownership: Ownership,
    /// The state in which the leader has named these owners. `None` if no leader has named any.
    pub(crate) listed_in: Option<Revision>,
}

/// A state of the managers. A later state is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Revision {
    pub(crate) recovered_at: Timestamp,
    pub(crate) version: u64,
}

impl OwnerRecord {
    pub(crate) const NONE: Self = Self { ownership: Ownership::NONE, listed_in: None };

    /// The record on a machine that is in no swarm.
    pub(crate) fn without_swarm(&self) -> Self {
        if self.ownership == Ownership::Former || !self.ownership.owners().is_empty() {
            Self { ownership: Ownership::Former, listed_in: None }
        } else {
            Self::NONE
        }
    }

    /// The record after a leader has listed the owners; `None` if it stays.
    pub(crate) fn after_listing(&self, owners: &[VolumeOwner], revision: Revision) -> Option<Self> {
        // Managers that run on an old copy of their state lack services that no one has removed.
        let is_outdated = self.listed_in.is_some_and(|known| revision < known);
        let is_same = self.listed_in.is_some() && self.ownership.owners() == owners;
        // The leader of another swarm does not know whether the former service needs the data.
        let stays_former = self.ownership == Ownership::Former && owners.is_empty();
        (!is_outdated && !is_same && !stays_former).then(|| Self {
            ownership: Ownership::Known(owners.to_vec()),
            listed_in: (!owners.is_empty()).then_some(revision),
        })
    }
}
