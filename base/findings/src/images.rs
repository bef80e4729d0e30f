//! Finds images of services that no registry has and that too few nodes store. The *holders* of an
//! image are the nodes that have reported a copy.

use std::collections::BTreeMap;

use types::finding::{Check, Finding};
use types::image_copies::Holders;
use types::{Node, Service};

use crate::{NamedFinding, Subject};

/// The problems of services whose images no registry has, each with the name of its service.
pub(crate) fn check(services: &[Service], nodes: &[Node]) -> Vec<NamedFinding> {
    let images = services.iter().filter_map(|service| service.spec.task.image_without_registry());
    let holders_by_digest = Holders::of_all(images, nodes);
    let findings = services.iter().filter_map(|service| {
        let finding = check_copies(service, nodes, &holders_by_digest)?;
        Some((Subject::of_service(service), finding))
    });
    findings.collect()
}

/// Reports an image with fewer than two available copies, unless the only node has it.
fn check_copies(
    service: &Service,
    nodes: &[Node],
    holders_by_digest: &BTreeMap<&str, Holders<'_>>,
) -> Option<Finding> {
    let pinned = service.spec.task.image_without_registry()?;
    let holders = holders_by_digest.get(pinned.digest()?)?;
    let image = pinned.clone().without_digest();
    let service_name = &service.spec.name;
    let available: Vec<&Node> = holders.available().collect();
    match available[..] {
        // No node has reported the image, so no copy is known to be lost.
        [] if holders.nodes().next().is_none() => None,
        [] => {
            let hostnames: Vec<String> = holders.nodes().map(Node::hostname).collect();
            let problem = format!(
                "image {image} is in no registry, and on no running node: it was on {}",
                hostnames.join(", ")
            );
            let remedy = format!(
                "start one of them, or build or load the image and run `swarmctl service update \
                 --image {image} {service_name}`"
            );
            Some(
                Finding::error(Check::Images, problem, remedy)
                    .caused_by(holders.nodes().map(|node| node.id)),
            )
        }
        [only] if nodes.len() > 1 => {
            let problem =
                format!("image {image} is in no registry, and only on {}", only.hostname());
            let can_be_copied = nodes.iter().any(|receiver| holders.can_supply(receiver));
            let remedy = if can_be_copied {
                "wait for the next copy; if it does not arrive, see `journalctl -u swarmd` on a manager \
                 and the other nodes"
            } else {
                "start, upgrade or add a node with the same platform, or save the image with \
                 `swarmctl backup --images FILE`"
            };
            Some(Finding::warning(Check::Images, problem, remedy))
        }
        // There are several copies, or the swarm has only this node.
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::node::NodeState::{Down, Ready};
    use types::node::{NodeImage, NodeState};
    use types::testing;

    use super::*;

    #[test]
    fn images_with_one_copy_or_none_are_reported() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let mut service = testing::service(1);
        Arc::make_mut(&mut service.spec.task).container.image = format!("web:1@{digest}").into();
        let holder = |number: u128, state: NodeState| {
            let mut node = testing::node(number);
            node.status.state = state;
            let image = NodeImage { digests: vec![digest.clone()], ..NodeImage::default() };
            node.description.as_mut().unwrap().images.push(image);
            node
        };
        for (nodes, expected) in [
            (vec![holder(1, Ready)], None),
            (vec![holder(1, Ready), holder(2, Ready)], None),
            (
                vec![holder(1, Ready), holder(2, Down)],
                Some("image web:1 is in no registry, and only on n1"),
            ),
            (
                vec![testing::node(1), holder(2, Down), holder(3, Down)],
                Some("image web:1 is in no registry, and on no running node: it was on n2, n3"),
            ),
        ] {
            let found = check(std::slice::from_ref(&service), &nodes).pop();
            let problem = found.map(|(_, finding)| finding.problem);
            assert_eq!(problem.as_deref(), expected);
        }
    }
}
