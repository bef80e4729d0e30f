//! The data that a *release* saves in the trash of its nodes. A release is a deployment that changes
//! an image or a command, or runs a migration.

use crate::deployment::ReturnedVolume;
use crate::volume_trash::SavedCopy;
use crate::{NodeId, TaskId};

/// The data that a client saves before the managers store its deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavePlan {
    /// The record for each copy.
    pub saved: SavedCopy,
    pub data: Vec<WrittenData>,
    pub commands: Vec<SaveCommand>,
    /// The services whose images stay, so that the next request need not look them up again.
    pub kept_images: Vec<String>,
}

impl SavePlan {
    /// Whether the copies of an `earlier` plan are those of this one.
    #[must_use]
    pub fn is_met_by(&self, earlier: &Self) -> bool {
        self.saved.deployment == earlier.saved.deployment && self.data == earlier.data
    }
}

/// A volume or a path of a node to which the services of a stack can write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenData {
    /// A path is absolute.
    pub name: String,
    pub storage: Storage,
}

impl WrittenData {
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self.storage {
            Storage::Node { id, .. } => Some(id),
            Storage::Shared | Storage::Missing => None,
        }
    }
}

/// Only the data of the first variant can be saved.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    Node {
        id: NodeId,
        hostname: String,
    },
    /// A plugin or another file system has the volume.
    Shared,
    /// The node has lost the volume, or was removed. No task starts without it.
    Missing,
}

/// The label `swarm.backup-command` of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaveCommand {
    pub node: NodeId,
    pub task: TaskId,
    pub command: String,
}

/// The copies that a client has made for its deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedData {
    /// `None` if it has saved nothing.
    pub plan: Option<SavePlan>,
    pub copies: Vec<ReturnedVolume>,
}

/// The steps at which the save of a node waits for the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SaveStep {
    /// No backup, move or other deployment can take its volumes.
    Reserved,
    /// It has copied them while their containers run.
    Copied,
    /// It has paused the containers, and copied the rest.
    Paused,
    /// The containers continue, and the copies are in the trash.
    Ended,
}
