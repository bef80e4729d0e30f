//! Returns a node to service that `swarmctl node reboot` has drained, once it has rebooted. The
//! command cannot be relied on for that, because its client may be gone or locked out.

use store::{Action, ProposeError};
use types::reboot::{BootId, PendingReboot};
use types::{Node, NodeId};

use crate::leadership::Leadership;

/// Ends the drain if `boot_id` is another one than that in the node's label. The store refuses the
/// change if the node has just changed, so it bypasses the writer. After an error, the node
/// registers again.
pub(crate) async fn finish(
    leadership: &Leadership,
    node: NodeId,
    boot_id: Option<&BootId>,
) -> Result<(), ProposeError> {
    let state = leadership.store.state();
    let Some((stored, boot_id)) = state.node(node).zip(boot_id) else { return Ok(()) };
    let Some(spec) = PendingReboot::finished_by(&stored.spec, boot_id) else { return Ok(()) };
    let availability = spec.availability;
    let restored = Node { spec, ..Node::clone(stored) };
    leadership.proposer.propose(vec![Action::Update(restored.into())]).await?;
    tracing::info!(%node, %availability, "node has returned from its reboot");
    Ok(())
}
