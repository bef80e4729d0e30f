//! Moves that the rebalancer has started: the old task stays until its replacement can take over.
//!
//! When the rebalancer gives up a move, the replacement is a superfluous task, which `supervise`
//! removes.

use types::{Task, TaskState};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::Slot;
use crate::unreachable::needs_stand_in;

/// Continues the move of a slot. Returns false if it has none, or if its task must be replaced
/// anyway.
pub(crate) fn plan(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) -> bool {
    let is_usable = |task: &Task| {
        view.can_continue(task) && !view.is_outdated(task) && !needs_stand_in(view, task)
    };
    let current_move = view.service.rebalancing.moves.iter().find_map(|moving| {
        let old = slot.live().find(|task| task.id == moving.task && is_usable(task))?;
        Some((old, moving.to))
    });
    let Some((old, target_node)) = current_move else {
        return false;
    };
    // The old task stops when its replacement has this state. With stop-first, READY ensures that
    // the new node has the image before the interruption begins.
    let takeover = if view.starts_new_first() { TaskState::Running } else { TaskState::Ready };
    match slot.live().find(|task| task.id != old.id) {
        None => {
            let template = view.task_template().on_node(target_node);
            let create = plan.create(view.service, key, template, takeover, view.now);
            plan.add(vec![create]);
        }
        Some(new) if new.status.state == new.desired_state && is_usable(new) => {
            plan.add(vec![desire(old, TaskState::Shutdown)]);
        }
        Some(_) => {}
    }
    true
}
