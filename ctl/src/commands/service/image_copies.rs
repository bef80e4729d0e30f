//! Waits until the images of services survive the loss of a node.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output;
use tokio::time::Instant;
use types::Node;
use types::image::Reference;
use types::image_copies::Holders;

/// Time after which the command fails, because a node with a full disk never gets its copy.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The pause between checks starts at `PAUSE_MIN`, and doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Waits for a second copy of `images`, which no registry has. Fails after [`WAIT_MAX`].
pub(crate) async fn wait(
    connection: &Connection,
    mut images: Vec<Reference>,
    is_quiet: bool,
) -> Result<(), Error> {
    images.sort_unstable();
    images.dedup();
    let deadline = Instant::now() + WAIT_MAX;
    let mut pause = PAUSE_MIN;
    let mut needs_note = !is_quiet;
    while !images.is_empty() {
        let nodes = node::nodes(connection).await?;
        images.retain(|image| awaits_second_copy(image, &nodes));
        if images.is_empty() || Instant::now() >= deadline {
            break;
        }
        if needs_note {
            needs_note = false;
            output::note("verify: Waiting for a second copy of images that no registry has...");
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
    let errors = images.iter().map(|image| {
        Error::Failed(format!(
            "the change is applied, but image {image} is still on only one node after {} s: the \
             swarm keeps trying to copy it; look for full disks with `swarmctl doctor`",
            WAIT_MAX.as_secs()
        ))
    });
    Error::join(errors.collect())
}

/// Whether an image has exactly one copy, and another node can receive a second one.
pub(crate) fn awaits_second_copy(image: &Reference, nodes: &[Node]) -> bool {
    let holders = Holders::of(image, nodes);
    holders.available().count() == 1 && nodes.iter().any(|receiver| holders.can_supply(receiver))
}

#[cfg(test)]
mod tests {
    use types::node::{NodeImage, NodeState};
    use types::testing;

    use super::*;

    #[test]
    fn commands_wait_only_for_copies_that_can_arrive() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let name: Reference = format!("web:1@{digest}").parse().unwrap();
        let with_image = |number: u128| {
            let mut node = testing::node(number);
            let image = NodeImage { digests: vec![digest.clone()], ..NodeImage::default() };
            node.description.as_mut().unwrap().images.push(image);
            node
        };
        let without_image = testing::node(2);
        let mut down = testing::node(3);
        down.status.state = NodeState::Down;
        for (nodes, expected, why) in [
            (vec![with_image(1), without_image.clone()], true, "one copy"),
            (vec![with_image(1), with_image(5), without_image.clone()], false, "two copies"),
            (vec![without_image], false, "no copy"),
            (vec![with_image(1), down], false, "no other node runs"),
        ] {
            assert_eq!(awaits_second_copy(&name, &nodes), expected, "{why}");
        }
    }
}
