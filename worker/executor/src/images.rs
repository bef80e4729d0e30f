//! Sources of images, which the managers select.

use std::collections::BTreeSet;
use std::net::IpAddr;

use types::image::Reference;
use types::image_copies::ImageCopy;
use types::login::Login;
use types::node::NodeImage;
use types::trust::TrustedKey;
use types::{NodeId, TaskId};

/// An image that a node needs.
#[derive(Clone, Copy, Debug)]
pub enum WantedImage<'a> {
    /// The image of the container of a task.
    OfTask(TaskId, &'a Reference),
    /// An image that a task mounts, or that of restic, which has a random ID instead of a task.
    Other(TaskId, &'a Reference),
}

impl<'a> WantedImage<'a> {
    #[must_use]
    pub fn task(self) -> TaskId {
        let (Self::OfTask(task, _) | Self::Other(task, _)) = self;
        task
    }

    #[must_use]
    pub fn name(self) -> &'a Reference {
        let (Self::OfTask(_, name) | Self::Other(_, name)) = self;
        name
    }
}

/// Where a node downloads an image from.
#[derive(Clone, Debug)]
pub enum ImageSource {
    /// The registry in the image's name.
    Registry {
        /// The logins to try, in order.
        logins: Vec<Login>,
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
    /// The logins to try, in order.
    pub logins: Vec<Login>,
}

/// An image that the cluster does not need on a node.
#[derive(Clone, Copy, Debug)]
pub struct RemovableImage {
    /// Its position in the request.
    pub position: usize,
    /// Whether a service runs another version of it.
    pub is_superseded: bool,
}

/// A node's requests to the managers about images: their sources, signatures and removal.
#[boxed::future]
pub trait ImageSources: Send + Sync + 'static {
    /// Selects a source for an image, other than the nodes that have failed to send it.
    async fn select(&self, image: &WantedImage<'_>, failed_nodes: &BTreeSet<NodeId>)
    -> ImageSource;

    /// Those of the `images` that the cluster does not need on this node. Empty if the managers do
    /// not respond. `request` is random, and only identifies the response.
    async fn removable(&self, request: TaskId, images: &[NodeImage]) -> Vec<RemovableImage>;

    /// Reports that a download has failed, so that no other node waits for it.
    fn abandon(&self, image: &WantedImage<'_>);

    /// The keys that verify the signatures of images. Waits until the managers have sent them once.
    async fn trusted_keys(&self) -> Vec<TrustedKey>;

    /// Returns the sources of signatures for an image.
    async fn signature_sources(&self, image: &WantedImage<'_>) -> SignatureSources;

    /// The image that a tag means in the swarm, if this node may read it. Also returns the hostnames
    /// of the other nodes that have it, if no registry is a substitute for them.
    async fn tagged(&self, request: TaskId, tag: &Reference) -> Option<(ImageCopy, Vec<String>)>;

    /// Waits until the managers have stored the tags of these images, but only for a moment.
    async fn await_stored(&self, images: &[NodeImage]);
}
