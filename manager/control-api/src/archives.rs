//! The managers' part in `image save` and `image load --name`, whose archives go to and from nodes.

use std::time::Duration;

use types::NodeId;
use types::image::Reference;
use types::image_copies::Holders;
use types::node::{NodeImage, NodeState};

use crate::{ContainerTarget, ControlApi, Error};

/// Time limit for a node to report an image that it has loaded.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

impl ControlApi {
    /// Selects an available node that has all these images, whose names have digests.
    pub fn find_node_with_images(&self, names: &[Reference]) -> Result<ContainerTarget, Error> {
        let state = self.state();
        let holders = Holders::of_all(names, state.nodes().map(AsRef::as_ref));
        let best = holders
            .values()
            .flat_map(Holders::available)
            .filter(|node| holders.values().all(|of_image| of_image.contains(node)))
            .max_by_key(|node| node.status.state == NodeState::Ready);
        let node = best.ok_or_else(|| {
            let list = Vec::from_iter(names.iter().map(Reference::to_string)).join(" and ");
            Error::Precondition(format!("No such image: no ready node has {list}"))
        })?;
        Ok(ContainerTarget { node: node.id, task: None })
    }

    /// Waits until a node has reported an image under the tag and the digest of `name`. Before
    /// that, a deployment would still find the previous image with this tag. `None` is this node.
    pub async fn await_loaded(&self, node: Option<NodeId>, name: &Reference) -> Result<(), Error> {
        let node = node.unwrap_or_else(|| self.membership.self_id());
        let tag = name.clone().without_digest().canonical();
        let is_loaded = |image: &NodeImage| {
            image.names.contains(&tag)
                && image.digests.iter().any(|digest| name.digest() == Some(digest))
        };
        let reported = self.wait_until_found(|state| {
            let description = state.node(node)?.description.as_ref()?;
            description.images.iter().any(is_loaded).then_some(())
        });
        tokio::time::timeout(REPORT_TIMEOUT, reported).await.map_err(|_| {
            Error::Precondition(format!(
                "node {node} has loaded {name}, but has not reported it to the managers: check \
                 `swarmctl node ls`, and load it again"
            ))
        })
    }
}
