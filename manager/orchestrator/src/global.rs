//! Global services: one task on every eligible node.

use types::constraint::all_match;
use types::node::{Availability, NodeState};
use types::{Node, Service};

use crate::held::Contexts;
use crate::replicated::{fill, removal_of};
use crate::service_context::{ServiceContext, SlotState, can_keep_tasks};
use crate::service_plan::{ServicePlan, SlotKey};
use crate::slot::{Slot, Slots};
use crate::supervise::{Replacement, supervise};

/// Fills, keeps or stops the slot of each node, and then plans the update of the filled slots. The
/// stored (`deployed`) spec selects the nodes. `for_slot` selects the spec for new tasks, which
/// during a paused deployment can be the last one that worked.
pub(crate) fn plan(contexts: Contexts<'_, '_>, mut slots: Slots<'_>, plan: &mut ServicePlan<'_>) {
    let context = contexts.deployed;
    let mut updatable = Slots::new();
    for node in context.state.nodes() {
        let key = SlotKey::Node(node.id);
        let slot = slots.remove(&key).unwrap_or_default();
        match eligibility(context, node) {
            Eligibility::Unfit => stop(context, &slot, plan),
            Eligibility::Paused => {
                supervise(contexts.for_slot(&slot), key, &slot, Replacement::Forbidden, plan)
            }
            Eligibility::Fit if context.slot_state(&slot) == SlotState::Vacant => {
                fill(contexts.for_slot(&slot), key, &slot, plan);
            }
            Eligibility::Fit => {
                updatable.insert(key, slot);
            }
        }
    }
    for (key, slot) in &slots {
        // The remaining slots of nodes are of removed ones. Their history is deleted, as in Swarm.
        if matches!(key, SlotKey::Node(node) if context.state.node(*node).is_none()) {
            plan.add(removal_of(slot));
        }
    }

    contexts.plan_updates(&updatable, plan);
}

/// Eligibility of a node for the service's tasks, as in Swarm.
pub(crate) enum Eligibility {
    /// The node runs a task and participates in updates.
    Fit,
    /// The node is paused or its daemon is disconnected: it keeps its task, but gets no new one.
    Paused,
    /// The node must not run a task.
    Unfit,
}

/// Whether a global service has a slot on this node: the node is neither down nor drained, and
/// meets the constraints.
#[must_use]
pub fn has_slot_on(service: &Service, node: &Node) -> bool {
    can_keep_tasks(node) && all_match(&service.spec.task.placement.constraints, node)
}

pub(crate) fn eligibility(context: &ServiceContext<'_>, node: &Node) -> Eligibility {
    if !has_slot_on(context.service, node) {
        return Eligibility::Unfit;
    }
    // A node without a daemon cannot start a task, but its containers still run.
    let is_disconnected = node.status.state == NodeState::Disconnected;
    if is_disconnected || node.spec.availability == Availability::Pause {
        Eligibility::Paused
    } else {
        Eligibility::Fit
    }
}

/// Stops the tasks of a slot whose node must not run one.
pub(crate) fn stop(context: &ServiceContext<'_>, slot: &Slot<'_>, plan: &mut ServicePlan<'_>) {
    let (staying, mut leaving): (Vec<_>, Vec<_>) =
        slot.live().partition(|task| context.outlasts_drain(task));
    plan.awaits_task |= !staying.is_empty();
    // No update reaches this slot, so the task of a deployer only stays while it is up to date.
    leaving.retain(|task| {
        let spec = &context.service.spec.task;
        let node = context.node_of(task).filter(|node| can_keep_tasks(node));
        context.is_outdated(task)
            || !node.is_some_and(|node| context.state.outlasts_promotion(task, spec, node))
    });
    plan.add(leaving.into_iter().map(|task| context.cancel(slot, task)).collect());
}

#[cfg(test)]
mod tests;
