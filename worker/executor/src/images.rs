//! Sources of images, which the managers select.

use std::collections::BTreeSet;
use std::net::IpAddr;

use seal::Plain;
use types::node::NodeImage;
use types::trust::TrustedKey;
use types::{NodeId, TaskId};

/// Where a node downloads an image from.
#[derive(Clone, Debug)]
pub enum ImageSource {
    /// The registry in the image's name.
    Registry {
        /// The user's login for the registry, as decrypted JSON.
        credentials: Option<Plain>,
        /// For an image that came from no registry: the hostnames of the nodes that once had it.
        lost_on: Vec<String>,
    },
    /// Another node, which has the image or is downloading it.
    Node { id: NodeId, addr: IpAddr },
}

/// Where a node looks for signatures of an image.
#[derive(Clone, Debug, Default)]
pub struct SignatureSources {
    /// Other nodes with the image.
    pub nodes: Vec<(NodeId, IpAddr)>,
    /// The user's login for the registry, as decrypted JSON.
    pub credentials: Option<Plain>,
}

/// A node's requests to the managers about images: their sources, signatures and removal.
#[boxed::future]
pub trait ImageSources: Send + Sync + 'static {
    /// Selects a source for the image of a task, other than the nodes that have failed to send it.
    async fn select(&self, task: TaskId, failed_nodes: &BTreeSet<NodeId>) -> ImageSource;

    /// Indexes of the `images` that the node can remove to make room for a task, because the
    /// cluster does not need them on this node. Empty if the managers do not respond.
    async fn removable(&self, task: TaskId, images: &[NodeImage]) -> Vec<usize>;

    /// Reports that a download has failed, so that no other node waits for it.
    fn abandon(&self, task: TaskId);

    /// The keys that verify the signatures of images. Waits until the managers have sent them once.
    async fn trusted_keys(&self) -> Vec<TrustedKey>;

    /// Returns the sources of signatures for the image of a task.
    async fn signature_sources(&self, task: TaskId) -> SignatureSources;
}
