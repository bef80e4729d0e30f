//! OpenTelemetry traces of assignments: nodes continue them when they prepare and start the tasks.

use std::collections::BTreeMap;

use proto::dispatcher::{Assignments, assignment_change::Change};
use store::State;
use trace::Span;
use types::{Task, TaskState, Timestamp};

/// Records a span for each new task in the set. Returns the encoded positions (span contexts) by
/// task ID, which the node uses as the parents of its own spans.
pub(crate) fn record(
    set: &Assignments,
    state: &State,
    now: Timestamp,
) -> BTreeMap<String, Vec<u8>> {
    if !trace::is_enabled() {
        return BTreeMap::new();
    }
    let sent = set.changes.iter().filter_map(|change| match &change.change {
        Some(Change::UpdateTask(task)) => state.task(task.id.parse().ok()?),
        _ => None,
    });
    // Tasks are new until the node has accepted them.
    let new = sent.filter(|task| task.status.state == TaskState::Assigned);
    let traced = new.filter_map(|task: &std::sync::Arc<Task>| {
        let parent = state.service(task.service_id)?.trace_at(now)?;
        let span = Span::caused_by(Some(parent), "dispatcher", task.meta.updated_at)
            .with("swarm.task.id", task.id);
        let position = span.position()?;
        let is_success = true;
        span.end(is_success);
        Some((task.id.to_string(), position.to_bytes()))
    });
    traced.collect()
}
