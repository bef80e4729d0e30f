//! New layers, whose files may not be on disk yet.
//!
//! Syncing them to disk takes about as long as unpacking them. New images can therefore be used at
//! once, and the daemon syncs them in the background. Commands that create an image wait for that.
//! After an earlier power failure, opening the store removes the images, which can be incomplete.

use std::collections::BTreeSet;

use oci::Digest;
use serde::{Deserialize, Serialize};

/// The layers that were added since the last [`ImageStore::sync`](crate::ImageStore::sync).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unsynced {
    /// The boot during which they were added. If only the daemon crashes, the kernel still writes
    /// the files, so the layers only count as lost if the boot ID has changed.
    boot_id: String,
    pub(crate) layers: BTreeSet<Digest>,
}

impl Unsynced {
    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty()
    }

    /// Replaces the boot ID of earlier layers too, so [`Self::take_lost`] must have run before.
    pub(crate) fn add(&mut self, layers: impl Iterator<Item = Digest>) {
        self.boot_id = boot_id();
        self.layers.extend(layers);
    }

    /// Removes and returns the layers that may have been lost, because the machine has rebooted.
    pub(crate) fn take_lost(&mut self) -> BTreeSet<Digest> {
        if self.is_empty() || self.boot_id == boot_id() {
            return BTreeSet::new();
        }
        std::mem::take(self).layers
    }
}

/// The kernel's boot ID, which changes with each boot. Empty if it cannot be read: if that happens
/// both before and after a reboot, the reboot is not noticed.
pub(crate) fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
