//! Errors of downloads.

use std::time::Duration;

use types::NodeId;
use types::image::Reference;

/// Time limit for looking up a tag in the registry, if the node has an image to fall back on.
pub(crate) const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// Error of a download.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The registry cannot provide the image.
    #[error(transparent)]
    Registry(#[from] registry::Error),
    /// The image is invalid or cannot be stored.
    #[error("failed to pull {name}")]
    Image {
        name: Reference,
        #[source]
        source: image::Error,
    },
    /// The registry has something else under the name of a plugin.
    #[error("{name} is not a plugin: {reason}")]
    NoPlugin { name: Reference, reason: String },
    /// The registry or node sends its data too slowly.
    #[error("the download makes no progress")]
    Stalled,
    /// The lookup of a tag takes longer than `LOOKUP_MAX`.
    #[error("the registry did not name the current image within {} s", LOOKUP_MAX.as_secs())]
    Slow,
    /// Another node cannot provide the image.
    #[error("node {node} cannot provide the image: {reason}")]
    Node { node: NodeId, reason: String },
    /// An image existed only on `nodes`, none of which provides it, and its registry has failed.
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
}

impl PullError {
    /// Turns a registry's error into [`Self::Lost`] if the image only existed on `nodes`.
    pub(crate) fn with_lost_copies(self, name: &Reference, nodes: Vec<String>) -> Self {
        if nodes.is_empty() || !matches!(self, Self::Registry(_)) {
            return self;
        }
        Self::Lost { name: name.to_string(), nodes, source: Box::new(self) }
    }

    /// Whether the received data was rejected, as opposed to a failure of the transfer or the disk.
    pub(crate) fn is_wrong_content(&self) -> bool {
        match self {
            Self::Image { source, .. } => {
                !matches!(source, image::Error::Store { .. } | image::Error::NoSpace { .. })
            }
            Self::Registry(_)
            | Self::NoPlugin { .. }
            | Self::Stalled
            | Self::Slow
            | Self::Node { .. }
            | Self::Lost { .. } => false,
        }
    }

    /// Whether the error affects the whole registry, and not only this image.
    pub(crate) fn is_registry_unavailable(&self) -> bool {
        match self {
            Self::Registry(error) => error.is_unavailable(),
            Self::Slow => true,
            Self::Image { .. }
            | Self::NoPlugin { .. }
            | Self::Stalled
            | Self::Node { .. }
            | Self::Lost { .. } => false,
        }
    }
}

/// Displays an error followed by its causes.
pub(crate) fn with_causes(error: &(dyn std::error::Error + 'static)) -> executor::Error {
    executor::Error::fatal(error)
}
