//! A volume as the managers know it: where it is, in which state, and whose it is.

use std::collections::BTreeSet;

use crate::risk::Risk;
use crate::{NodeId, ServiceId, Timestamp};

/// The state of a volume. `docs/design/volumes.md` has the effect of each event in each state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    /// No node has it. The first task creates it.
    New,
    /// A node has it. That also holds while the node is down or drained.
    Present,
    /// Its node takes part in a move of it.
    Moving,
    /// A restore from a backup is replacing it.
    Restoring,
    /// Its node has returned without it.
    Missing,
    /// Its node was removed, or only a backup is left.
    Lost,
}

impl VolumeState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Present => "present",
            Self::Moving => "moving",
            Self::Restoring => "restoring",
            Self::Missing => "missing",
            Self::Lost => "lost",
        }
    }

    /// Whether a node has the data.
    #[must_use]
    pub fn has_data(self) -> bool {
        matches!(self, Self::Present | Self::Moving | Self::Restoring)
    }
}

/// A service that mounts a volume, whether its tasks run, wait or are scaled to 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub service: ServiceId,
    pub service_name: String,
    pub stack: Option<String>,
    /// The slots that use this copy or wait for it. A global service has the slot 0.
    pub slots: BTreeSet<u64>,
}

/// One copy of a volume. Volumes with the same name on different nodes have different data, unless
/// they are shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeView {
    pub name: String,
    /// `None` if the volume is new, or only a backup is left. The node may have been removed.
    pub node: Option<NodeId>,
    /// The last known hostname of the node.
    pub hostname: Option<String>,
    pub state: VolumeState,
    /// Whether other nodes reach the same data.
    pub is_shared: bool,
    /// Whether its files end with each container. Such a volume also counts as shared.
    pub is_tmpfs: bool,
    /// A down or removed node with the same hostname, for whose copy a slot waits. The machine has
    /// probably left the swarm and joined again, so that this is the awaited data.
    pub former_node: Option<NodeId>,
    pub imported_at: Option<Timestamp>,
    /// The moment that the last backup of this copy shows.
    pub saved_at: Option<Timestamp>,
    pub owners: Vec<Owner>,
}

/// All volumes of a swarm, for lists and findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwarmVolumes {
    /// Sorted by name.
    pub volumes: Vec<VolumeView>,
    /// The risks that last until a user removes their cause.
    pub risks: Vec<Risk>,
    /// By the name of a stack, the reason why the last return of its data has failed.
    pub failed_returns: std::collections::BTreeMap<String, String>,
}
