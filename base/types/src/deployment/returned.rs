//! The record of the data that a rollback returns.

use crate::{NodeId, Timestamp};

/// The data that a rollback returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataReturn {
    /// The number of the deployment to whose data the stack returns.
    pub target: u64,
    pub volumes: Vec<ReturnedVolume>,
}

/// A volume, and the saved copy that replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnedVolume {
    pub name: String,
    /// `None` if no node has the volume, and it returns from a backup.
    pub node: Option<NodeId>,
    pub saved_at: Timestamp,
    /// The ID of an entry in the trash of the node, or of a snapshot.
    pub source: String,
    /// For a snapshot, the name of the service that it belongs to. It is empty for an entry.
    pub service: String,
    /// For a snapshot, the slot of that service.
    pub slot: u64,
}

impl ReturnedVolume {
    #[must_use]
    pub fn is_from_backup(&self) -> bool {
        !self.service.is_empty()
    }
}
