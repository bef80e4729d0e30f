//! Selects the node that builds.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node::nodes;
use ctl_client::output;
use oci::Digest;
use types::Node;
use types::constraint::Constraint;
use types::node::{Availability, NodeState};

use super::Build;

/// Parses a value of `--constraint`, and checks its syntax and its key.
pub(super) fn parse_constraint(text: &str) -> Result<Constraint, String> {
    let constraint = Constraint::from(text);
    constraint.value().map_err(|error| error.to_string())?;
    if constraint.has_known_key() {
        Ok(constraint)
    } else {
        Err("the key is unknown: use one like node.role, node.platform.arch or node.labels.NAME"
            .to_owned())
    }
}

/// The name or ID of the node that builds; `None` for the node of the connection. Among the nodes
/// that fulfill the constraints, rendezvous hashing on the context's path selects the same one for
/// each build of a directory, so that its cache is reused.
pub(super) async fn select(
    connection: &Connection,
    build: &Build,
) -> Result<Option<String>, Error> {
    if build.constraint.is_empty() {
        return Ok(build.node.clone());
    }
    let mut candidates = nodes(connection).await?;
    candidates.retain(|node| {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && build.constraint.iter().all(|constraint| constraint.matches(node))
    });
    // A context that is a URL or `-` has no canonical path, and is hashed as it is.
    let path = build.path.canonicalize().unwrap_or_else(|_| build.path.clone());
    let rank = |node: &Node| Digest::of(format!("{} {}", node.id, path.display()).as_bytes());
    let Some(node) = candidates.into_iter().min_by_key(rank) else {
        let problem = "no active node fulfills the constraints: see `swarmctl node ls`";
        return Err(Error::Failed(problem.to_owned()));
    };
    if build.shows_notes() {
        output::note(format_args!("Building on node {}", node.hostname()));
    }
    Ok(Some(node.id.to_string()))
}
