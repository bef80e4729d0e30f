//! Keeps a container from starting on an empty volume, when the user means that of another node.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output;
use types::Node;
use types::container_spec::{Mount, MountKind};
use types::volume::{is_old_copy_name, is_restored_name};

/// Containers also start on a manager without a quorum.
const MANAGERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails for a copy from a restore or a move that this node lacks, because no user wants a new volume
/// with such a name. Any other name may be meant for each node, so it only gets a warning.
pub(super) async fn check_volumes(connection: &Connection, mounts: &[Mount]) -> Result<(), Error> {
    let named =
        mounts.iter().filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
    let mut names = Vec::from_iter(named.map(|mount| mount.source.as_str()));
    if names.is_empty() {
        return Ok(());
    }
    let existing = crate::volume::list(connection).await?;
    names.retain(|name| existing.iter().all(|volume| volume.name != *name));
    if names.is_empty() {
        return Ok(());
    }
    // Only managers know the nodes. Without them, the error names none.
    let answer = tokio::time::timeout(MANAGERS_TIMEOUT, node::nodes(connection)).await;
    let nodes = answer.ok().and_then(Result::ok).unwrap_or_default();
    for name in names {
        let is_copy = is_restored_name(name) || is_old_copy_name(name);
        match holder(&nodes, name) {
            Some(node) if is_copy => {
                return Err(Error::Failed(format!(
                    "volume {name} is on node {node}: run the container there, or use `swarmctl \
                     service create`, which finds the node"
                )));
            }
            None if is_copy => {
                return Err(Error::Failed(format!(
                    "volume {name} is not on this node: find it with `swarmctl volume ls \
                     --all-nodes` on a manager"
                )));
            }
            Some(node) => output::note(format_args!(
                "warning: the container gets a new, empty volume {name}, and not that of node {node}"
            )),
            None => {}
        }
    }
    Ok(())
}

/// The hostname of a node that has a volume on its own disk.
fn holder(nodes: &[Node], name: &str) -> Option<String> {
    let has_volume = |node: &&Node| {
        let mut volumes = node.description.iter().flat_map(|description| &description.volumes);
        volumes.any(|volume| volume.name == name && !volume.is_shared)
    };
    nodes.iter().find(has_volume).map(Node::hostname)
}
