//! Tasks on drained nodes whose service permits two tasks in a slot: the replacement starts first,
//! and the old task serves until the new one runs.

use std::time::Duration;

use store::Action;
use types::{Task, TaskState};

use crate::restart;
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, is_unschedulable};

/// Time after which the old task stops even if none of its replacements runs, so that every drain
/// ends.
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// Starts a replacement beside `old`, or stops `old` if the restart policy allows no further one.
pub(crate) fn start_replacement(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    old: &Task,
    plan: &mut ServicePlan<'_>,
) {
    let action = if restart::has_given_up_replacing(slot, old) {
        set_desired(old, TaskState::Shutdown)
    } else {
        let template = context.replacement_template(old);
        plan.new_task(context.service, key, template, TaskState::Running, context.now)
    };
    plan.add(vec![action]);
}

/// Returns the stop of `old` if its replacement runs, finds no node or is overdue. Otherwise sets a
/// timer. The caller adds the stop to the other actions of the slot.
pub(crate) fn stop_if_replaced(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    old: &Task,
    replacement: &Task,
    plan: &mut ServicePlan<'_>,
) -> Option<Action> {
    // The limit runs from the first replacement with this spec, so only a new spec extends it.
    let first_replacement = slot
        .successors(old)
        .find(|task| task.spec.is_same_work(&replacement.spec))
        .unwrap_or(replacement);
    let deadline =
        first_replacement.meta.created_at.unless_ahead(context.now).plus(REPLACEMENT_WAIT_MAX);
    if context.runs(replacement) || is_unschedulable(replacement) || context.now >= deadline {
        return Some(set_desired(old, TaskState::Shutdown));
    }
    plan.wake_slot(key, deadline);
    None
}

#[cfg(test)]
mod tests {
    use types::TaskState::{Failed, Pending, Starting};
    use types::task::RestartCondition;
    use types::update::UpdateOrder;

    use super::REPLACEMENT_WAIT_MAX;
    use crate::fixture::{Fixture, TaskBuilder, slot};

    /// One replica and three nodes. Task 1 runs on the drained node 1; `replacements` follow it.
    fn drained(replacements: impl IntoIterator<Item = TaskBuilder>) -> Fixture {
        drained_with(RestartCondition::Any, replacements)
    }

    fn drained_with(
        condition: RestartCondition,
        replacements: impl IntoIterator<Item = TaskBuilder>,
    ) -> Fixture {
        Fixture::replicated(1, 3)
            .restart_condition(condition)
            .service(|service| service.spec.update_config.order = UpdateOrder::StartFirst)
            .task(slot(1))
            .drained(1)
            .tasks(replacements)
    }

    #[test]
    fn old_task_serves_until_its_replacement_runs() {
        // `slot(1).on(2)` is a task in slot 1 on node 2, which runs unless `is` sets its state.
        // "2 shutdown" stops the second added task; "create 1 ready" prepares a task in slot 1.
        let starting = || drained([slot(1).on(2).is(Starting)]);
        let table: [(&str, Fixture, &[&str]); 9] = [
            ("begin", drained([]), &["create 1 running"]),
            ("starting", starting(), &[]),
            ("running", drained([slot(1).on(2)]), &["1 shutdown"]),
            ("its node is down too", drained([]).down(1), &["1 shutdown", "create 1 running"]),
            (
                "the replacement failed",
                drained([slot(1).on(2).is(Failed)]),
                &["2 shutdown", "create 1 ready"],
            ),
            (
                "the restart policy allows no further replacement",
                drained_with(RestartCondition::None, [slot(1).on(2).ended(Failed)]),
                &["1 shutdown"],
            ),
            ("too late", starting().later(REPLACEMENT_WAIT_MAX), &["1 shutdown"]),
            (
                "the node is active again",
                starting().node(1, |node| {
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
        for (case, fixture, expected) in table {
            assert_eq!(fixture.actions(), expected, "{case}");
        }
    }

    #[test]
    fn old_task_stops_if_no_node_can_run_another() {
        let mut fixture = drained([slot(1).unassigned()]);
        assert!(fixture.actions().is_empty());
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
