//! Replicated services: one slot per replica, using the lowest free numbers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use types::{NodeId, Task, TaskState};
use volumes::Volumes;

use crate::held::Contexts;
use crate::service_context::{ServiceContext, SlotState};
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, Slots};

/// Maximum number of slots to create in a plan. The next plan follows at once.
const NEW_SLOTS_MAX: usize = 10_000;

/// Adjusts the number of slots, and then supervises and updates those that remain.
pub(crate) fn plan(
    contexts: Contexts<'_, '_>,
    replicas: u64,
    slots: Slots<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let filled = resize(contexts, replicas, slots, plan);
    contexts.plan_updates(&filled, plan);
}

/// Fills and removes slots until their number is `replicas`. Returns the slots that were already
/// filled, and stay.
pub(crate) fn resize<'s>(
    contexts: Contexts<'_, '_>,
    replicas: u64,
    slots: Slots<'s>,
    plan: &mut ServicePlan<'_>,
) -> Slots<'s> {
    // During a paused deployment, `held` has the last spec that worked, whose tasks must be kept.
    let context = contexts.held;
    let (mut filled, mut vacant): (Slots<'s>, Slots<'s>) =
        slots.into_iter().partition(|(_, slot)| context.slot_state(slot) != SlotState::Vacant);

    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    if filled.len() > replicas {
        for key in surplus_slots(context, &filled, filled.len() - replicas) {
            if let Some(slot) = filled.remove(&key) {
                plan.add(removal_of(&slot));
            }
        }
    } else {
        let missing = replicas - filled.len();
        for key in lowest_free(&filled, missing.min(NEW_SLOTS_MAX)) {
            let vacant_slot = vacant.remove(&key).unwrap_or_default();
            fill(contexts.for_slot(&vacant_slot), key, &vacant_slot, plan);
        }
        if missing > NEW_SLOTS_MAX {
            // New tasks only trigger plans of their own slots, so the remaining slots need a timer.
            plan.wake(context.now);
        }
    }
    // Slots that are no longer needed are removed together with their history, as in Swarm.
    for slot in vacant.values() {
        plan.add(removal_of(slot));
    }
    filled
}

/// Creates a task in a vacant slot, as READY if it must wait for a predecessor or a dependency.
pub(crate) fn fill(
    context: &ServiceContext<'_>,
    key: SlotKey,
    vacant_slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let desired = if context.has_stopping(vacant_slot) || context.awaits_dependency(vacant_slot) {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let template = context.task_template();
    let action = plan.new_task(context.service, key, template, desired, context.now);
    plan.add(vec![action]);
}

/// The actions that remove all tasks of a slot, including its history.
pub(crate) fn removal_of(slot: &Slot<'_>) -> Vec<store::Action> {
    slot.tasks.iter().map(|task| set_desired(task, TaskState::Remove)).collect()
}

fn lowest_free(filled: &Slots<'_>, count: usize) -> Vec<SlotKey> {
    let keys = (1..=u64::MAX).map(SlotKey::Number);
    keys.filter(|key| !filled.contains_key(key)).take(count).collect()
}

/// The value of a slot for its service, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    NotRunning,
    /// It runs only a spec that has failed or is being rolled back.
    RunningFailedSpec,
    Running,
}

fn worth_of(context: &ServiceContext<'_>, task: &Task) -> Worth {
    // If the current spec is proven or being restored, an outdated task has a failed one.
    let is_spec_trusted = context.is_rolling_back() || context.is_spec_proven();
    if !task.is_healthy() {
        Worth::NotRunning
    } else if is_spec_trusted && context.is_outdated(task) {
        Worth::RunningFailedSpec
    } else {
        Worth::Running
    }
}

/// Selects the slots to remove when scaling down: those of the least worth. Among equals, slots
/// with no node or several tasks come first, then those on the nodes with the most tasks, then
/// those with higher numbers. Slots with data in local volumes come after all others, the youngest
/// first: an empty database that runs is worth less than a full one that waits for its node.
fn surplus_slots(context: &ServiceContext<'_>, filled: &Slots<'_>, count: usize) -> Vec<SlotKey> {
    let mut slots = Vec::new();
    for (key, slot) in filled {
        let tasks = relevant_tasks(slot);
        let worth = tasks.iter().map(|task| worth_of(context, task)).max();
        let node = if let [only] = tasks.as_slice() { only.node_id } else { None };
        slots.push((worth, *key, node));
    }
    // Numbers the slots of each node from 1, the most valuable first. Among slots of equal worth,
    // the highest position is removed first, so slots without one node get `u64::MAX`.
    slots.sort_unstable_by_key(|&(worth, key, _)| (Reverse(worth), key));
    let mut slots_per_node: HashMap<NodeId, u64> = HashMap::new();
    let mut ranked = Vec::new();
    for (worth, key, node) in slots {
        let position = node.map_or(u64::MAX, |id| {
            let slot_count = slots_per_node.entry(id).or_default();
            *slot_count += 1;
            *slot_count
        });
        ranked.push((worth, position, key));
    }
    ranked.sort_unstable_by_key(|&(worth, position, key)| (worth, Reverse(position), Reverse(key)));
    let youngest_first =
        Volumes::new(context.state).slots_by_age(context.service).into_iter().rev();
    let ages: BTreeMap<SlotKey, usize> = youngest_first.map(SlotKey::Number).zip(0..).collect();
    ranked.sort_by_key(|(.., key)| ages.get(key));
    ranked.into_iter().take(count).map(|(.., key)| key).collect()
}

/// The tasks that determine the node of a slot: the live ones, or else the last one.
fn relevant_tasks<'s>(slot: &Slot<'s>) -> Vec<&'s Task> {
    let live: Vec<_> = slot.live().collect();
    if live.is_empty() { slot.newest().into_iter().collect() } else { live }
}

#[cfg(test)]
mod tests;
