//! Tracing spans for the work that leader loops do on a service whose last request was traced.

use std::collections::BTreeMap;

use store::{Action, Object, Store};
use trace::Span;
use types::{ServiceId, Timestamp};

/// Starts a span for each traced service whose tasks `actions` create, allocate or assign. The
/// spans begin at `planned_at`, when the loop began to plan.
pub(crate) fn begin(
    loop_name: &'static str,
    store: &Store,
    actions: &[Action],
    planned_at: Timestamp,
) -> Vec<Span> {
    if !trace::is_enabled() {
        return vec![];
    }
    let state = store.state();
    let mut task_counts: BTreeMap<ServiceId, usize> = BTreeMap::new();
    for action in actions {
        let service = match action {
            Action::Create(Object::Task(task)) => Some(task.service_id),
            Action::TaskAllocate { task, .. } | Action::TaskAssign { task, .. } => {
                state.task(*task).map(|task| task.service_id)
            }
            _ => None,
        };
        if let Some(service) = service {
            *task_counts.entry(service).or_default() += 1;
        }
    }
    let span = |(service, count)| {
        let parent = state.service(service)?.trace_at(planned_at)?;
        let span = Span::caused_by(Some(parent), loop_name, planned_at);
        Some(span.with("swarm.service.id", service).with("swarm.tasks", count))
    };
    task_counts.into_iter().filter_map(span).collect()
}
