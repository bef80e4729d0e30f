//! The volumes of a simulated machine. They follow the protocol of `worker/volume/src/moves.rs`.

use std::collections::{BTreeMap, BTreeSet};

use types::node::NodeVolume;
use types::volume::{old_copy_name, restored_name};
use types::volume_move::{MoveOrder, MovePhase};
use types::{NodeId, Timestamp};

use super::ledger::Rows;
use super::trash::Entry;

/// Forbids containers to use a copy until the managers have decided the move with this ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fence {
    Incoming(u64),
    Outgoing(u64),
}

impl Fence {
    pub(super) fn move_id(self) -> u64 {
        let (Self::Incoming(id) | Self::Outgoing(id)) = self;
        id
    }
}

#[derive(Debug, Default)]
pub(super) struct Volume {
    pub(super) rows: Rows,
    pub(super) fence: Option<Fence>,
    pub(super) imported_at: Timestamp,
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) trash: Vec<Entry>,
}

impl Disk {
    pub(super) fn describe(&self) -> Vec<NodeVolume> {
        let usable = self.volumes.iter().filter(|(_, volume)| volume.fence.is_none());
        let described = usable.map(|(name, volume)| NodeVolume {
            name: name.clone(),
            imported_at: volume.imported_at,
            ..NodeVolume::default()
        });
        described.collect()
    }

    pub(super) fn fence(&self, name: &str) -> Option<Fence> {
        self.volumes.get(name)?.fence
    }

    pub(super) fn is_usable(&self, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|volume| volume.fence.is_none())
    }

    pub(super) fn set_fence(&mut self, name: &str, fence: Option<Fence>) {
        if let Some(volume) = self.volumes.get_mut(name) {
            volume.fence = fence;
        }
    }

    /// Carries out the decision of a move on `node`. Returns false while a container uses a volume
    /// that must get another name.
    pub(super) fn settle(
        &mut self,
        node: NodeId,
        order: &MoveOrder,
        used: &BTreeSet<String>,
    ) -> bool {
        let incoming = Some(Fence::Incoming(order.id));
        let outgoing = Some(Fence::Outgoing(order.id));
        if order.phase == MovePhase::Canceled {
            self.volumes.retain(|_, volume| volume.fence != incoming);
        }
        for name in order.volumes.iter().filter(|_| order.phase == MovePhase::Switched) {
            let old_name = old_copy_name(name, order.id);
            let staged_name = restored_name(name, order.id);
            // The source of a restore has no fence, because it only learns of it at the switch.
            let is_replaced =
                order.to != node && self.is_usable(name) && !self.volumes.contains_key(&old_name);
            if is_replaced || self.fence(name) == outgoing || self.fence(&staged_name) == incoming {
                if used.contains(name) {
                    return false;
                }
                self.rename(name, old_name);
                self.rename(&staged_name, name.clone());
            }
        }
        for volume in self.volumes.values_mut() {
            volume.fence.take_if(|fence| fence.move_id() == order.id);
        }
        true
    }

    fn rename(&mut self, name: &str, new_name: String) {
        if let Some(volume) = self.volumes.remove(name) {
            self.volumes.insert(new_name, volume);
        }
    }
}
