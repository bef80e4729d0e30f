//! The data that a deployment saves in the trash of its nodes, before it changes an image or runs a
//! migration.

use std::collections::BTreeSet;

use super::volumes::hash;
use crate::volume_trash::SavedCopy;
use crate::{NodeId, ServiceSpec};

/// What a client saves before the managers store its deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePlan {
    /// The record for each copy.
    pub saved: SavedCopy,
    /// Empty if the deployment saves nothing.
    pub data: Vec<WrittenData>,
    /// The services whose images stay, so that the next request need not look them up again.
    pub kept_images: Vec<String>,
}

/// A volume or a path of a node to which the services of a stack can write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenData {
    pub name: String,
    pub place: Place,
    /// Empty unless the place is a node.
    pub hostname: String,
}

/// Only the data of the first variant can be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Node(NodeId),
    /// A plugin or another file system has the volume.
    Shared,
    Bind,
    /// The node has lost the volume, or was removed.
    Missing,
    /// A member of a [set](super::sets) writes to the volume. A pause could cost the set its leader,
    /// and copies from several nodes would not be of one moment.
    Member,
}

/// Identifies the images of services. Their order and their other settings do not count.
pub fn images_hash<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> String {
    let line = |spec: &ServiceSpec| format!("{} {}\n", spec.name, spec.task.container.image);
    let lines: BTreeSet<String> = specs.into_iter().map(line).collect();
    hash(&String::from_iter(lines))
}
