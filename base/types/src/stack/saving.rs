//! The data that a deployment saves in the trash of its nodes, before it changes an image or runs a
//! migration.

use crate::NodeId;
use crate::volume_trash::SavedCopy;

/// The data that a client saves before the managers store its deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavePlan {
    /// The record for each copy.
    pub saved: SavedCopy,
    pub data: Vec<WrittenData>,
    /// The services whose images stay, so that the next request need not look them up again.
    pub kept_images: Vec<String>,
}

/// A volume or a path of a node to which the services of a stack can write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenData {
    pub name: String,
    pub storage: Storage,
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
    Bind,
    /// The node has lost the volume, or was removed.
    Missing,
    /// A member of a [set](super::sets) writes to the volume. A pause could cost the set its leader,
    /// and copies from several nodes would not be of one moment.
    Member,
}
