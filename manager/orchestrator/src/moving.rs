//! Moves of tasks to another node, which the rebalancer has started to even out the load. The old
//! task stays until its replacement can take over.
//!
//! When the rebalancer gives up a move, [`crate::supervise`] removes the superfluous replacement.

use types::{Task, TaskState};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::Slot;
use crate::unreachable::needs_stand_in;

/// Continues the move of a slot, and returns whether that is all that the slot needs. Returns false
/// if it has no move, or if its task must be replaced anyway, for example on an unreachable node.
pub(crate) fn continue_move(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) -> bool {
    let is_usable = |task: &Task| {
        context.can_continue(task) && !context.is_outdated(task) && !needs_stand_in(context, task)
    };
    let current_move = context.service.rebalancing.moves.iter().find_map(|planned| {
        let old = slot.live().find(|task| task.id == planned.task && is_usable(task))?;
        Some((old, planned.to))
    });
    let Some((old, target_node)) = current_move else { return false };
    // The replacement gets this desired state, and the old task stops when it is reached. With
    // stop-first, READY ensures that the new node has the image before the interruption begins.
    let goal_state = if context.starts_new_first() { TaskState::Running } else { TaskState::Ready };
    match slot.live().find(|task| task.id != old.id) {
        None => {
            let template = context.task_template().on_node(target_node);
            let create = plan.new_task(context.service, key, template, goal_state, context.now);
            plan.add(vec![create]);
        }
        Some(new) if new.status.state == new.desired_state && is_usable(new) => {
            plan.add(vec![set_desired(old, TaskState::Shutdown)]);
        }
        // The replacement cannot take over yet.
        Some(_) => {}
    }
    true
}
