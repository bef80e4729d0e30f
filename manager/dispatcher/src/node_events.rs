//! Events that nodes report: limits their size and rate, and labels them with their node.

use std::time::Duration;

use event_log::Written;
use proto::dispatcher as wire;
use tokio::time::Instant;
use tonic::Status;
use types::docker_names::TASK_ID_LABEL;
use types::{Event, EventKind, NodeId};

use crate::leadership::Leadership;
use crate::writer::write_failure_status;

/// Maximum size of an event. Larger ones lose their labels.
const EVENT_BYTES_MAX: usize = 8 << 10;
/// Minimum average time between two events of a node, so that no node can flood the Raft log.
const EVENT_INTERVAL_MIN: Duration = Duration::from_micros(500);
/// Attributes that an oversized event keeps. The task ID is among them because callers with limited
/// access only see the events of containers that have a task.
const ESSENTIAL_ATTRIBUTES: [&str; 5] = ["name", "image", "user", "exitCode", TASK_ID_LABEL];

/// Events that are being stored.
pub(crate) struct PendingEvents {
    /// Sequence number of their message, which the acknowledgment repeats.
    sequence: u64,
    /// Receives the result of the write. Its sender is dropped when the leadership ends.
    written: Written,
    /// The node only sends more events after the acknowledgment, so delaying it limits the rate.
    acknowledge_at: Instant,
}

impl Leadership {
    pub(crate) async fn record_events(
        &self,
        node: NodeId,
        message: wire::NodeEvents,
    ) -> PendingEvents {
        let state = self.store.state();
        // The hostname is empty if the node was just removed.
        let hostname = state.node(node).map(|stored| stored.hostname()).unwrap_or_default();
        let count = u32::try_from(message.events.len()).unwrap_or(u32::MAX);
        // Events that cannot be converted are skipped: newer nodes can send unknown kinds.
        let mut events: Vec<Event> = message
            .events
            .into_iter()
            .filter_map(|event| Event::try_from(event).ok())
            .filter_map(|event| sanitize_event(event, node, &hostname))
            .collect();
        // A node repeats the events that the previous leader has not acknowledged.
        self.events.retain_new(node, &mut events);
        PendingEvents {
            sequence: message.sequence,
            written: self.event_writer.write(events).await,
            acknowledge_at: Instant::now() + EVENT_INTERVAL_MIN * count,
        }
    }
}

/// Waits until the events are stored and may be acknowledged, forever if there are none. Then
/// clears them and returns the number of their message. Cancel safe.
pub(crate) async fn events_stored(events: &mut Option<PendingEvents>) -> Result<u64, Status> {
    let Some(pending) = events else { return std::future::pending().await };
    tokio::time::sleep_until(pending.acknowledge_at).await;
    let written = (&mut pending.written).await;
    let sequence = pending.sequence;
    *events = None;
    let written = written.map_err(|_| Status::unavailable("the manager lost leadership"))?;
    written.map(|()| sequence).map_err(write_failure_status)
}

/// Attributes an event to the reporting node and limits its size. `None` if it stays too large, or
/// concerns an object of the cluster, whose events only managers create.
fn sanitize_event(mut event: Event, node: NodeId, hostname: &str) -> Option<Event> {
    match event.kind {
        EventKind::Audit
        | EventKind::Builder
        | EventKind::Container
        | EventKind::Daemon
        | EventKind::Image
        | EventKind::Network
        | EventKind::Volume => {}
        EventKind::Config
        | EventKind::Node
        | EventKind::Secret
        | EventKind::Service
        | EventKind::Task => return None,
    }
    if event.bytes() > EVENT_BYTES_MAX {
        event.attributes.retain(|name, _| ESSENTIAL_ATTRIBUTES.contains(&name.as_str()));
    }
    if event.bytes() > EVENT_BYTES_MAX {
        return None;
    }
    Some(Event { is_local: true, node: Some(node), ..event.with("node.name", hostname) })
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;

    #[test]
    fn events_are_limited_in_kind_origin_and_size() {
        let node = NodeId::from_number(3);
        let event = |kind| Event::of_cluster(Timestamp(1), kind, "update", "x").with("name", "web");
        let sanitize = |event| sanitize_event(event, node, "n3");
        assert_eq!(sanitize(event(EventKind::Service)), None);
        let forged = sanitize(event(EventKind::Container).with("node.name", "n1")).unwrap();
        assert_eq!((forged.node, forged.scope()), (Some(node), "local"));
        assert_eq!(forged.attribute("node.name"), "n3", "the name of the reporter is used");
        let long_label = event(EventKind::Container).with("label", "x".repeat(EVENT_BYTES_MAX));
        let shortened = sanitize(long_label).unwrap();
        assert_eq!((shortened.attribute("name"), shortened.attribute("label")), ("web", ""));
        let long_name = event(EventKind::Container).with("name", "x".repeat(EVENT_BYTES_MAX));
        assert_eq!(sanitize(long_name), None);
    }
}
