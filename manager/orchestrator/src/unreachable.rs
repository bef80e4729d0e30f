//! Tasks on nodes that are unreachable, but not down yet: another task (a *stand-in*) starts, and
//! the old task is kept in case its node returns.

use types::{Task, TaskState};

use crate::restart;
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey};
use crate::slot::Slot;

/// Whether the task is on an unreachable node, has no other reason to be replaced, and may get a
/// stand-in. Tasks that are bound to their node or to its data, and those of jobs, get none.
pub(crate) fn needs_stand_in(context: &ServiceContext<'_>, task: &Task) -> bool {
    let mode = context.service.spec.mode;
    let mut constraints = task.spec.placement.constraints.iter();
    context.node_of(task).is_some_and(|node| node.status.is_unreachable)
        && context.can_continue(task)
        && !mode.is_global()
        && !mode.is_job()
        && !constraints.any(|constraint| constraint.names_node())
        && !task.spec.must_run_alone()
}

/// Starts a stand-in for `old`, unless a dependency is awaited or restarts were given up.
pub(crate) fn start_stand_in(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    old: &Task,
    plan: &mut ServicePlan<'_>,
) {
    if !context.awaits_dependency(slot) && !restart::has_given_up_replacing(slot, old) {
        let template = context.replacement_template(old);
        let create = plan.new_task(context.service, key, template, TaskState::Running, context.now);
        plan.add(vec![create]);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::TaskSpec;
    use types::TaskState::{Assigned, Failed, Ready, Running, Starting};
    use types::container_spec::{Mount, MountKind};
    use types::node::NodeState;
    use types::task::RestartCondition;
    use types::update::{UpdateOrder, UpdateState, UpdateStatus};

    use crate::fixture::{Fixture, at, slot};

    /// Makes node 1 unreachable.
    fn unreachable(fixture: Fixture) -> Fixture {
        fixture.node(1, |node| {
            node.status.state = NodeState::Unknown;
            node.status.is_unreachable = true;
        })
    }

    /// One replica and three nodes. Task 1 runs in slot 1 on node 1.
    fn running() -> Fixture {
        Fixture::replicated(1, 3).task(slot(1))
    }

    #[test]
    fn old_task_is_kept_until_its_node_is_down() {
        let no_restarts = Fixture::replicated(1, 3).restart_condition(RestartCondition::None);
        // "2 shutdown" stops the second added task; "create 1 ready" prepares a task in slot 1.
        let table: [(&str, Fixture, &[&str]); 7] = [
            ("a stand-in starts", unreachable(running()), &["create 1 running"]),
            ("both run", unreachable(running().task(slot(1).on(2))), &[]),
            (
                "the stand-in failed",
                unreachable(running().task(slot(1).on(2).is(Failed))),
                &["2 shutdown", "create 1 ready"],
            ),
            (
                "the restart policy allows no further stand-in",
                unreachable(no_restarts.task(slot(1)).task(slot(1).on(2).ended(Failed))),
                &[],
            ),
            ("node is down", running().task(slot(1).on(2).is(Starting)).down(1), &["1 shutdown"]),
            ("the node is back", running().task(slot(1).on(2)), &["2 remove"]),
            (
                "back after a reboot",
                Fixture::replicated(1, 3).task(slot(1).is(Failed)).task(slot(1).on(2)),
                &["1 shutdown"],
            ),
        ];
        for (case, fixture, expected) in table {
            assert_eq!(fixture.actions(), expected, "{case}");
        }
    }

    #[test]
    fn outdated_task_that_does_not_run_is_no_stand_in() {
        // Task 1 is outdated and has these states. Task 2 is current, but its node is unreachable.
        for (state, desired, expected) in [
            (Ready, Ready, &["1 shutdown", "create 1 running"][..]),
            (Starting, Running, &["1 shutdown", "create 1 running"]),
            (Failed, Running, &["1 shutdown", "create 1 running"]),
            (Running, Running, &[]),
        ] {
            let outdated = slot(1).on(2).outdated().is(state).desired(desired);
            // A start-first rollback lets an outdated task run beside a current one.
            let rolling_back = Fixture::replicated(1, 3).service(|service| {
                service.spec.rollback_config.order = UpdateOrder::StartFirst;
                service.update_status =
                    Some(UpdateStatus::begin(UpdateState::RollbackStarted, at(0)));
            });
            let fixture = rolling_back.task(outdated).task(slot(1).is(Assigned));
            assert_eq!(unreachable(fixture).actions(), expected, "{state:?}");
        }
    }

    #[test]
    fn tasks_with_lasting_data_or_a_fixed_node_never_run_twice() {
        let is_replaced = |edit: &dyn Fn(&mut TaskSpec)| {
            let fixture = Fixture::replicated(1, 3)
                .service(|service| edit(Arc::make_mut(&mut service.spec.task)));
            !unreachable(fixture.task(slot(1))).actions().is_empty()
        };
        for (kind, source, read_only, gets_stand_in) in [
            (MountKind::Volume, "data", false, false),
            (MountKind::Volume, "", false, true),
            (MountKind::Bind, "/srv", false, false),
            (MountKind::Bind, "/srv", true, true),
            (MountKind::Tmpfs, "", false, true),
        ] {
            let mount = Mount { kind, source: source.to_owned(), read_only, ..Mount::default() };
            let edit = |spec: &mut TaskSpec| spec.container.mounts = vec![mount.clone()];
            assert_eq!(is_replaced(&edit), gets_stand_in, "{mount:?}");
        }
        for (constraint, expected) in [("node.hostname==n1", false), ("node.hostname!=n3", true)] {
            let edit = |spec: &mut TaskSpec| spec.placement.constraints = vec![constraint.into()];
            assert_eq!(is_replaced(&edit), expected, "{constraint}");
        }
    }
}
