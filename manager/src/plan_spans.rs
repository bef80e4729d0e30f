//! Spans of leader loops: the plans for services whose last request is traced.

use std::collections::BTreeMap;

use store::{Action, Object, Store};
use trace::Span;
use types::{ServiceId, Timestamp};

/// Starts a span for each traced service whose tasks the transaction of a loop advances. The loop
/// began to plan at `planned_at`.
pub(crate) fn begin(
    name: &'static str,
    store: &Store,
    actions: &[Action],
    planned_at: Timestamp,
) -> Vec<Span> {
    if !trace::is_enabled() {
        return vec![];
    }
    let state = store.state();
    let mut tasks: BTreeMap<ServiceId, usize> = BTreeMap::new();
    for action in actions {
        let service = match action {
            Action::Create(Object::Task(task)) => Some(task.service_id),
            Action::TaskAllocate { task, .. } | Action::TaskAssign { task, .. } => {
                state.task(*task).map(|task| task.service_id)
            }
            _ => None,
        };
        if let Some(service) = service {
            *tasks.entry(service).or_default() += 1;
        }
    }
    let span = |(service, count)| {
        let parent = state.service(service)?.trace_at(planned_at)?;
        let span = Span::caused_by(Some(parent), name, planned_at);
        Some(span.with("swarm.service.id", service).with("swarm.tasks", count))
    };
    tasks.into_iter().filter_map(span).collect()
}
