//! Selects the node that builds.

use oci::Digest;
use types::Node;
use types::constraint::Constraint;
use types::node::{Availability, NodeState};

use super::Build;
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::flags::node::nodes;
use crate::output;

pub(super) fn constraint(text: &str) -> Result<Constraint, String> {
    let condition = Constraint::from(text);
    condition.value().map_err(|error| error.to_string())?;
    if condition.has_known_key() {
        Ok(condition)
    } else {
        Err("the key is unknown: use one like node.role, node.platform.arch or node.labels.NAME"
            .to_owned())
    }
}

/// The name or ID of the node; `None` for the node of the connection. A directory is always built
/// on the same node while that node is available, because the node has its cache.
pub(super) async fn select(
    connection: &Connection,
    build: &Build,
) -> Result<Option<String>, Error> {
    if build.constraint.is_empty() {
        return Ok(build.node.clone());
    }
    let mut nodes = nodes(connection).await?;
    nodes.retain(|node| {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && build.constraint.iter().all(|constraint| constraint.matches(node))
    });
    let path = build.path.canonicalize().unwrap_or_else(|_| build.path.clone());
    let rank = |node: &Node| Digest::of(format!("{} {}", node.id, path.display()).as_bytes());
    let node = nodes.into_iter().min_by_key(rank);
    let none = || {
        Error::Failed("no active node fulfills the constraints: see `swarmctl node ls`".to_owned())
    };
    let node = node.ok_or_else(none)?;
    if build.shows_lines() {
        output::note(format_args!("Building on node {}", node.hostname()));
    }
    Ok(Some(node.id.to_string()))
}
