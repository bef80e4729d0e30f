//! Conversions of the owners of a node's volumes.

use types::Timestamp;
use types::volume_owner::{OwnerList, Ownership, VolumeOwner};

use crate::{daemon, dispatcher, objects};

impl From<&VolumeOwner> for objects::NodeVolumeOwner {
    fn from(owner: &VolumeOwner) -> Self {
        Self {
            service: owner.service.clone(),
            slots: owner.slots.iter().copied().collect(),
            allows_many_writers: owner.allows_many_writers,
        }
    }
}

fn decode_owners(owners: &[objects::NodeVolumeOwner]) -> Vec<VolumeOwner> {
    let decode = |owner: &objects::NodeVolumeOwner| VolumeOwner {
        service: owner.service.clone(),
        slots: owner.slots.iter().copied().collect(),
        allows_many_writers: owner.allows_many_writers,
    };
    owners.iter().map(decode).collect()
}

impl From<&OwnerList> for dispatcher::OwnerList {
    fn from(list: &OwnerList) -> Self {
        let volumes = list.volumes.iter().map(|(name, owners)| {
            let owners = owners.iter().map(Into::into).collect();
            (name.clone(), objects::NodeVolumeOwners { owners })
        });
        Self {
            recovered_at: list.recovered_at.0,
            version: list.version,
            volumes: volumes.collect(),
        }
    }
}

impl From<dispatcher::OwnerList> for OwnerList {
    fn from(list: dispatcher::OwnerList) -> Self {
        let volumes = list.volumes.into_iter();
        Self {
            recovered_at: Timestamp(list.recovered_at),
            version: list.version,
            volumes: volumes.map(|(name, entry)| (name, decode_owners(&entry.owners))).collect(),
        }
    }
}

impl daemon::Volume {
    pub fn ownership(&self) -> Ownership {
        if self.has_unknown_owners {
            Ownership::Unknown
        } else if self.has_former_owners {
            Ownership::Former
        } else {
            Ownership::Known(decode_owners(&self.owners))
        }
    }
}
