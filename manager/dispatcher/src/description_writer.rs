//! Stores the descriptions that a node sends during a session, at a limited rate.
//!
//! A description beyond that rate waits here, and a newer one replaces it. The session never waits
//! for the rate, because its heartbeats and all other messages would wait too.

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
    waiting: Option<NodeDescription>,
    /// The result of the latest write.
    written: Option<Written>,
}

impl DescriptionWriter {
    pub(crate) fn new() -> Self {
        Self { next_at: Instant::now(), waiting: None, written: None }
    }

    /// Queues the description if the rate allows it. Otherwise, it waits until [`Self::due`].
    pub(crate) async fn receive(
        &mut self,
        leadership: &Leadership,
        id: NodeId,
        description: NodeDescription,
    ) {
        self.waiting = Some(description);
        if self.delay().is_zero() {
            self.write_waiting(leadership, id).await;
        }
    }

    /// Returns when the waiting description is within the rate, and never without one. Cancel safe.
    pub(crate) async fn due(&self) {
        if self.waiting.is_none() {
            return std::future::pending().await;
        }
        tokio::time::sleep(self.delay()).await;
    }

    fn delay(&self) -> Duration {
        self.next_at.saturating_duration_since(Instant::now() + LEAD_MAX)
    }

    /// Queues the waiting description, if there is one and it changes the node.
    pub(crate) async fn write_waiting(&mut self, leadership: &Leadership, id: NodeId) {
        let Some(mut description) = self.waiting.take() else { return };
        self.next_at = self.next_at.max(Instant::now()) + INTERVAL_MIN;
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
