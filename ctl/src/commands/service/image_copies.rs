//! Waits until the images of services survive the loss of a node.

use std::time::Duration;

use tokio::time::Instant;
use types::Node;
use types::feature_level::{IMAGE_COPIES_LEVEL, unsupporting_manager};
use types::image::Reference;
use types::image_copies::Holders;

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::flags::node::nodes;
use crate::output;

/// Time after which the command fails, because a node with a full disk never gets its copy.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The pause between checks starts at `PAUSE_MIN`, and doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Waits for a second copy of images that no registry has.
pub(crate) async fn wait(
    connection: &Connection,
    mut images: Vec<Reference>,
    is_quiet: bool,
) -> Result<(), Error> {
    images.sort_unstable();
    images.dedup();
    let deadline = Instant::now() + WAIT_MAX;
    let mut pause = PAUSE_MIN;
    while !images.is_empty() {
        let nodes = nodes(connection).await?;
        images.retain(|image| awaits_second_copy(image, &nodes));
        if images.is_empty() || Instant::now() >= deadline {
            break;
        }
        let is_first_check = pause == PAUSE_MIN;
        if is_first_check && !is_quiet {
            output::note("verify: Waiting for a second copy of images that no registry has...");
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
    let errors = images.iter().map(|image| {
        Error::Failed(format!(
            "the change is applied, but image {image} is still on only one node after {} s: the swarm \
             keeps trying to copy it; look for full disks with `swarmctl doctor`",
            WAIT_MAX.as_secs()
        ))
    });
    Error::join(errors.collect())
}

/// Whether an image has exactly one copy and a second one can be expected: all managers support
/// image copies, and another node can receive it.
fn awaits_second_copy(image: &Reference, nodes: &[Node]) -> bool {
    let holders = Holders::of(image, nodes);
    holders.available().count() == 1
        && unsupporting_manager(nodes, IMAGE_COPIES_LEVEL).is_none()
        && nodes.iter().any(|node| holders.can_supply(node))
}

#[cfg(test)]
mod tests {
    use types::node::{NodeImage, NodeState};
    use types::{NodeRole, testing};

    use super::*;

    #[test]
    fn commands_wait_only_for_copies_that_can_arrive() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let name: Reference = format!("web:1@{digest}").parse().unwrap();
        let holder = |number: u128| {
            let mut node = testing::node(number);
            let image = NodeImage { digests: vec![digest.clone()], ..NodeImage::default() };
            node.description.as_mut().unwrap().images.push(image);
            node
        };
        let without_image = testing::node(2);
        let mut down = testing::node(3);
        let mut old_manager = testing::node(4);
        down.status.state = NodeState::Down;
        old_manager.spec.role = NodeRole::Manager;
        old_manager.description.as_mut().unwrap().feature_level = IMAGE_COPIES_LEVEL - 1;
        for (nodes, expected, why) in [
            (vec![holder(1), without_image.clone()], true, "one copy"),
            (vec![holder(1), holder(5), without_image.clone()], false, "two copies"),
            (vec![without_image.clone()], false, "no copy"),
            (vec![holder(1), down], false, "no other node runs"),
            (vec![holder(1), without_image, old_manager], false, "a manager cannot copy images"),
        ] {
            assert_eq!(awaits_second_copy(&name, &nodes), expected, "{why}");
        }
    }
}
