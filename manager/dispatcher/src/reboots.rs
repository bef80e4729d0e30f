//! Returns a node to service that was drained for a reboot, once it has rebooted. Only its registration
//! shows that, because boot IDs are not stored.

use store::{Action, ProposeError};
use types::NodeId;
use types::reboot::BootId;

use crate::leadership::Leadership;

/// Ends the drain if `boot_id` is another one than that before the reboot. The store refuses the
/// change if the node has just changed, so it bypasses the writer. After an error, the node
/// registers again.
pub(crate) async fn finish(
    leadership: &Leadership,
    node: NodeId,
    boot_id: Option<&BootId>,
) -> Result<(), ProposeError> {
    let state = leadership.store.state();
    let Some((stored, boot_id)) = state.node(node).zip(boot_id) else { return Ok(()) };
    let Some(restored) = stored.after_boot(boot_id, leadership.system.now()) else { return Ok(()) };
    let availability = restored.spec.availability;
    leadership.proposer.propose(vec![Action::Update(restored.into())]).await?;
    tracing::info!(%node, %availability, "node has returned from its reboot");
    Ok(())
}
