//! Tasks on drained nodes whose service permits two tasks in a slot: the replacement starts first,
//! and the old task serves until the new one runs.

use std::time::Duration;

use store::Action;
use types::{Task, TaskState};

use crate::restart;
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::{Slot, has_no_node};

/// Time after which the old task stops even if none of its replacements runs, so that every drain
/// ends.
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// Starts a replacement beside `old`, or stops `old` if the restart policy allows no further one.
pub(crate) fn begin(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    old: &Task,
    plan: &mut ServicePlan<'_>,
) {
    let action = if restart::has_given_up_replacing(slot, old) {
        desire(old, TaskState::Shutdown)
    } else {
        let template = context.template_like(old);
        plan.create(context.service, key, template, TaskState::Running, context.now)
    };
    plan.add(vec![action]);
}

/// Stops `old` if its replacement runs, finds no node or is overdue. Otherwise waits.
pub(crate) fn finish(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    old: &Task,
    replacement: &Task,
    plan: &mut ServicePlan<'_>,
) -> Option<Action> {
    // The time limit runs from the first replacement, so that restarts do not extend it.
    let first_replacement = slot
        .successors(old)
        .find(|task| task.spec.is_same_work(&replacement.spec))
        .unwrap_or(replacement);
    let deadline = first_replacement.meta.created_at.plus(REPLACEMENT_WAIT_MAX);
    if context.runs(replacement) || has_no_node(replacement) || context.now >= deadline {
        return Some(desire(old, TaskState::Shutdown));
    }
    plan.wake_slot(key, deadline);
    None
}

#[cfg(test)]
mod tests {
    use types::TaskState::{Failed, Pending, Shutdown, Starting};
    use types::task::RestartCondition::{self, Any, None as Never};
    use types::update::UpdateOrder;

    use crate::fixture::{Fixture, TaskBuilder, slot};

    /// One replica and three nodes. Task 1 runs on the drained node 1; `replacements` follow it.
    fn drained(replacements: impl IntoIterator<Item = TaskBuilder>) -> Fixture {
        drained_with(Any, replacements)
    }

    fn drained_with(
        condition: RestartCondition,
        replacements: impl IntoIterator<Item = TaskBuilder>,
    ) -> Fixture {
        let fixture = Fixture::replicated(1, 3)
            .restart_condition(condition)
            .service(|service| service.spec.update_config.order = UpdateOrder::StartFirst)
            .task(slot(1))
            .drained(1);
        replacements.into_iter().fold(fixture, Fixture::task)
    }

    #[test]
    fn old_task_serves_until_its_replacement_runs() {
        // "2 shutdown" stops the second added task; "create 1 ready" prepares a task in slot 1.
        let table: [(&str, Fixture, &[&str]); 9] = [
            ("begin", drained([]), &["create 1 running"]),
            ("starting", drained([slot(1).on(2).is(Starting)]), &[]),
            ("running", drained([slot(1).on(2)]), &["1 shutdown"]),
            ("its node is down too", drained([]).down(1), &["1 shutdown", "create 1 running"]),
            (
                "the replacement failed",
                drained([slot(1).on(2).is(Failed)]),
                &["2 shutdown", "create 1 ready"],
            ),
            (
                "it may not be repeated",
                drained_with(Never, [slot(1).on(2).is(Failed).desired(Shutdown)]),
                &["1 shutdown"],
            ),
            ("too late", drained([slot(1).on(2).is(Starting)]).now(600), &["1 shutdown"]),
            (
                "the node is active again",
                drained([slot(1).on(2).is(Starting)]).node(1, |node| {
                    node.spec.availability = types::node::Availability::Active;
                }),
                &["2 remove"],
            ),
            (
                "stop-first",
                drained([]).service(|service| {
                    service.spec.update_config.order = UpdateOrder::StopFirst;
                }),
                &["1 shutdown", "create 1 ready"],
            ),
        ];
        for (what, fixture, expected) in table {
            assert_eq!(fixture.actions(), expected, "{what}");
        }
    }

    #[test]
    fn old_task_stops_if_no_node_can_run_another() {
        let mut fixture = drained([slot(1).unassigned()]);
        assert_eq!(fixture.actions(), [""; 0]);
        let status = types::TaskStatus {
            state: Pending,
            err: "no suitable node".to_owned(),
            ..types::TaskStatus::default()
        };
        let task = Fixture::task_id(2);
        fixture.apply(fixture.now, vec![store::Action::TaskStatus { task, status }]);
        assert_eq!(fixture.actions(), ["1 shutdown"]);
    }
}
