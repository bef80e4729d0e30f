//! Where the tags of images come from, and which image a tag means in the swarm.

use serde::{Deserialize, Serialize};

use crate::{Platform, Timestamp};

/// How a tag has come to name its image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TagOrigin {
    /// It was stored before origins were recorded.
    #[default]
    Unknown,
    /// A user has built, loaded, imported, committed or tagged the image on a node.
    Local,
    /// A node has looked up the tag in its registry, as for `swarmctl pull`.
    Pulled,
    /// It was looked up for the deployment of a service. On a node, this is a tag that a task has
    /// left on its image. That says nothing about the swarm, because the task may be old.
    Resolved,
}

/// The image that a tag means in the whole swarm, unless its registry names another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageTag {
    pub digest: String,
    pub origin: TagOrigin,
    /// The platforms of the image, which are only known for [`TagOrigin::Resolved`].
    pub platforms: Vec<Platform>,
    pub tagged_at: Timestamp,
}

/// A tag on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeTag {
    /// Its position among the names of the image. The name would enlarge the node's description.
    pub position: u32,
    pub origin: TagOrigin,
    /// The time by the clock of the node.
    pub tagged_at: Timestamp,
}

/// Whether the registry of an image has provided it without a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Visibility {
    /// The node has the image from elsewhere, or the registry has not said.
    #[default]
    Unknown,
    Public,
    Private,
}
