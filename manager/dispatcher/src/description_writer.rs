//! Stores the descriptions that a node sends during a session, at a limited rate.

use std::time::Duration;

use store::Action;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;
use types::NodeId;
use types::node::NodeDescription;

use crate::leadership::Leadership;
use crate::wireguard_keys;
use crate::writer::Written;

/// Minimum average interval between the descriptions of a node, because each is written to every
/// manager's log.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// How far a node may be ahead of that rate: by 20 descriptions. The steps of a volume move and the
/// cached builds of a project change the description in quick succession, and wait for each change.
const LEAD_MAX: Duration = Duration::from_secs(5);

pub(crate) struct DescriptionWriter {
    /// Time from which the next description is within the rate limit.
    next_at: Instant,
    /// The result of the latest write.
    written: Option<Written>,
}

impl DescriptionWriter {
    pub(crate) fn new() -> Self {
        Self { next_at: Instant::now(), written: None }
    }

    /// Queues a changed description. A node that exceeds the rate only delays its own session.
    pub(crate) async fn write(
        &mut self,
        leadership: &Leadership,
        id: NodeId,
        mut description: NodeDescription,
    ) {
        let now = Instant::now();
        let lead = self.next_at.saturating_duration_since(now);
        tokio::time::sleep(lead.saturating_sub(LEAD_MAX)).await;
        self.next_at = now + lead + INTERVAL_MIN;
        // A queued description will replace the stored one, even if this one equals the stored one.
        let is_queued =
            |written: &mut Written| matches!(written.try_recv(), Err(TryRecvError::Empty));
        let has_queued = self.written.as_mut().is_some_and(is_queued);
        let state = leadership.store.state();
        wireguard_keys::keep_own_keys(&mut description, id, &state);
        // The session of a removed node is about to end.
        let Some(node) = state.node(id) else { return };
        volumes::note_description(&state, node, &mut description, volumes::Occasion::Change);
        if has_queued || node.description.as_ref() != Some(&description) {
            let status = node.status.clone();
            let action = Action::NodeStatus { node: id, status, description: Some(description) };
            // The result is not awaited: if leadership is lost, the node registers elsewhere.
            self.written = Some(leadership.writer.write(vec![action]).await);
        }
    }
}
