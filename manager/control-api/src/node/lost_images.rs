//! Remembers the removed nodes that had the last copies of images which no registry has, so that
//! the error of a task that needs such an image can name the node.

use store::State;
use types::cluster::LostImage;
use types::image_copies::Holders;
use types::{Cluster, Node};

/// Maximum number of entries. Each write of the cluster object contains them.
const LOST_IMAGES_MAX: usize = 256;

/// Records the images of which `node` has the last available copy, and forgets recorded images that
/// another node has again or that no service needs.
pub(super) fn record(cluster: &mut Cluster, state: &State, node: &Node) {
    let nodes = state.nodes().map(|other| &**other);
    let mut images = Holders::of_all(state.images_without_registry(), nodes);
    images.retain(|_, holders| holders.available().all(|holder| holder.id == node.id));
    let lost = &mut cluster.lost_images;
    lost.retain(|known| images.contains_key(known.digest.as_str()));
    for (digest, holders) in images {
        if holders.contains(node) {
            lost.push(LostImage { digest: digest.to_owned(), hostname: node.hostname() });
        }
    }
    // The oldest entries are dropped first.
    lost.drain(..lost.len().saturating_sub(LOST_IMAGES_MAX));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store::Action;
    use types::node::{NodeImage, NodeState};

    use super::*;
    use crate::testing::{Fixture, spec};

    #[tokio::test]
    async fn removed_node_is_recorded_unless_another_copy_runs() {
        for (n3_state, expected) in [(NodeState::Ready, vec![]), (NodeState::Down, vec!["n2"])] {
            let fixture = Fixture::manager_with_workers(2).await;
            let digest = format!("sha256:{}", "a".repeat(64));
            for (name, state) in [("n2", NodeState::Down), ("n3", n3_state)] {
                let mut node = Node::clone(&fixture.api.get_node(name).unwrap().node);
                node.status.state = state;
                node.description.as_mut().unwrap().images =
                    vec![NodeImage { digests: vec![digest.clone()], ..NodeImage::default() }];
                fixture.commit(Action::Update(node.into())).await;
            }
            let mut web = spec("web");
            Arc::make_mut(&mut web.task).container.image = format!("web:1@{digest}").into();
            fixture.api.create_service(web).await.unwrap();
            let force = false;
            fixture.api.remove_node("n2", force).await.unwrap();
            let state = fixture.store.state();
            let lost = state.cluster().unwrap().lost_images.iter();
            let hostnames: Vec<&str> = lost.map(|lost| lost.hostname.as_str()).collect();
            assert_eq!(hostnames, expected, "{n3_state:?}");
        }
    }
}
