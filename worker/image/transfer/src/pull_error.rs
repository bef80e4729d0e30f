//! Errors of downloads.

use std::time::Duration;

use types::NodeId;
use types::image::Reference;

/// Time limit for looking up a tag in the registry, if the node has an image to fall back on.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The registry cannot provide the image.
    #[error(transparent)]
    Registry(#[from] registry::Error),
    #[error("failed to pull {name}")]
    Image {
        name: Reference,
        #[source]
        source: image::Error,
    },
    /// The name that was given for a plugin refers to an image or another artifact.
    #[error("{name} is not a plugin: {reason}")]
    NoPlugin { name: Reference, reason: String },
    /// The registry or node sends its data too slowly.
    #[error("the download makes no progress")]
    Stalled,
    #[error("the registry did not name the current image within {} s", LOOKUP_TIMEOUT.as_secs())]
    LookupTimeout,
    #[error("node {node} cannot provide the image: {reason}")]
    Node { node: NodeId, reason: String },
    /// The download from a node that has the image has failed, and the registry is no substitute.
    #[error("{from_node}; the registry does not provide it either")]
    NoSource {
        from_node: String,
        #[source]
        source: Box<PullError>,
    },
    /// An image was built or loaded on `nodes` and never pushed, and none of them provides it.
    #[error(
        "no node can provide image {name}, which was on {}: start one of them, or build or load the \
         image and update the service; the registry in its name is no source either",
        nodes.join(", ")
    )]
    Lost {
        name: String,
        nodes: Vec<String>,
        #[source]
        source: Box<PullError>,
    },
    /// A registry may have another image under the name of one that was built or loaded on `nodes`.
    #[error(
        "no node provides image {name}, which is on {}: start one of them, or build, load or pull \
         the image again",
        nodes.join(", ")
    )]
    OnlyOnNodes { name: String, nodes: Vec<String>, source: Option<Box<PullError>> },
}

impl PullError {
    /// Turns a registry's error into [`Self::Lost`] if the image only existed on `nodes`. The list
    /// is empty for an image that a registry should have.
    pub(crate) fn with_lost_copies(self, name: &Reference, nodes: Vec<String>) -> Self {
        if nodes.is_empty() || !matches!(self, Self::Registry(_)) {
            return self;
        }
        Self::Lost { name: name.to_string(), nodes, source: Box::new(self) }
    }

    /// Puts the error of a node that has the image, if any, before the error of the registry.
    pub(crate) fn after(self, from_node: Option<String>) -> Self {
        match (self, from_node) {
            (error @ Self::Registry(_), Some(from_node)) => {
                Self::NoSource { from_node, source: Box::new(error) }
            }
            (error, _) => error,
        }
    }

    /// Whether the received data was rejected, as opposed to a failure of the transfer or the disk.
    pub(crate) fn is_wrong_content(&self) -> bool {
        matches!(self, Self::Image { .. }) && !self.is_of_own_disk()
    }

    /// Whether this node could not store the image.
    pub(crate) fn is_of_own_disk(&self) -> bool {
        use image::Error::{NoSpace, Store};
        matches!(self, Self::Image { source: Store { .. } | NoSpace { .. }, .. })
    }

    /// Whether the error affects the whole registry, and not only this image.
    pub(crate) fn is_registry_unavailable(&self) -> bool {
        match self {
            Self::Registry(error) => error.is_unavailable(),
            Self::LookupTimeout => true,
            Self::Image { .. }
            | Self::NoPlugin { .. }
            | Self::Stalled
            | Self::Node { .. }
            | Self::NoSource { .. }
            | Self::OnlyOnNodes { .. }
            | Self::Lost { .. } => false,
        }
    }
}

/// Returns a value that displays an error followed by its causes.
pub(crate) fn with_causes(error: &(dyn std::error::Error + 'static)) -> executor::Error {
    executor::Error::fatal(error)
}
