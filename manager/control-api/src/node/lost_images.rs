//! An image that no registry has is lost when the node with its last copy is removed. The cluster
//! remembers this node, so that the error of a task that needs the image can name it.

use store::State;
use types::cluster::LostImage;
use types::image_copies::Holders;
use types::{Cluster, Node};

/// Maximum number of lost images. They are in the cluster object, which each change rewrites.
const LOST_IMAGES_MAX: usize = 256;

/// Records the images of which `removed` has the last available copy, and forgets recorded images
/// that another node has again or that no service needs.
pub(super) fn record_lost_images(cluster: &mut Cluster, state: &State, removed: &Node) {
    let nodes = state.nodes().map(|node| &**node);
    // The holders of an image are the nodes that have it. Images without any holder stay, too.
    let mut without_other_copy = Holders::of_all(state.images_without_registry(), nodes);
    without_other_copy.retain(|_, holders| holders.available().all(|node| node.id == removed.id));
    let lost = &mut cluster.lost_images;
    lost.retain(|known| without_other_copy.contains_key(known.digest.as_str()));
    for (digest, holders) in without_other_copy {
        if holders.contains(removed) {
            lost.push(LostImage { digest: digest.to_owned(), hostname: removed.hostname() });
        }
    }
    let oldest_excess = lost.len().saturating_sub(LOST_IMAGES_MAX);
    lost.drain(..oldest_excess);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store::Action;
    use types::node::{NodeImage, NodeState};

    use super::*;
    use crate::testing::{Fixture, service_named};

    #[tokio::test]
    async fn removed_node_is_recorded_unless_a_ready_node_has_a_copy() {
        for (n3_state, expected) in [(NodeState::Ready, vec![]), (NodeState::Down, vec!["n2"])] {
            let fixture = Fixture::manager_with_workers(2).await;
            let digest = format!("sha256:{}", "a".repeat(64));
            for (name, node_state) in [("n2", NodeState::Down), ("n3", n3_state)] {
                let mut node = Node::clone(&fixture.api.get_node(name).unwrap().node);
                node.status.state = node_state;
                node.description.as_mut().unwrap().images =
                    vec![NodeImage { digests: vec![digest.clone()], ..NodeImage::default() }];
                fixture.commit(Action::Update(node.into())).await;
            }
            let mut web = service_named("web");
            Arc::make_mut(&mut web.task).container.image = format!("web:1@{digest}").into();
            fixture.api.create_service(web).await.unwrap();
            let force = false;
            fixture.api.remove_node("n2", force).await.unwrap();
            let state = fixture.store.state();
            let lost = &state.cluster().unwrap().lost_images;
            let hostnames: Vec<&str> = lost.iter().map(|image| image.hostname.as_str()).collect();
            assert_eq!(hostnames, expected, "{n3_state:?}");
        }
    }
}
