//! Replicated services: one slot per replica, using the lowest free numbers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use types::deployment::Working;
use types::{NodeId, Task, TaskState};

use crate::held::Contexts;
use crate::service_context::{ServiceContext, SlotState};
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::Slot;

/// Maximum number of slots to create in a plan. The next plan follows at once.
const NEW_SLOTS_MAX: usize = 10_000;

pub(crate) fn plan(
    contexts: Contexts<'_, '_>,
    replicas: u64,
    slots: BTreeMap<SlotKey, Slot<'_>>,
    plan: &mut ServicePlan<'_>,
) {
    let filled = resize(contexts, replicas, slots, plan);
    contexts.plan(&filled, plan);
}

/// Fills and removes slots until their number is `replicas`. Returns the slots that were already
/// filled, and stay.
pub(crate) fn resize<'s>(
    contexts: Contexts<'_, '_>,
    replicas: u64,
    slots: BTreeMap<SlotKey, Slot<'s>>,
    plan: &mut ServicePlan<'_>,
) -> BTreeMap<SlotKey, Slot<'s>> {
    // During a paused deployment, `held` has the last spec that worked; otherwise the current one.
    let context = contexts.held;
    let (mut filled, mut vacant): (BTreeMap<_, _>, BTreeMap<_, _>) =
        slots.into_iter().partition(|(_, slot)| context.slot_state(slot) != SlotState::Vacant);

    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    if filled.len() > replicas {
        for key in surplus_slots(context, &filled, filled.len() - replicas) {
            if let Some(slot) = filled.remove(&key) {
                plan.add(remove(&slot));
            }
        }
    } else {
        let missing = replicas - filled.len();
        for key in lowest_free(&filled, missing.min(NEW_SLOTS_MAX)) {
            let history = vacant.remove(&key).unwrap_or_default();
            fill(contexts.for_slot(&history), key, &history, plan);
        }
        if missing > NEW_SLOTS_MAX {
            // New tasks only trigger plans of their own slots, so the remaining slots need a timer.
            plan.wake(context.now);
        }
    }
    // Slots that are no longer needed are removed together with their history, as in Swarm.
    for slot in vacant.values() {
        plan.add(remove(slot));
    }
    filled
}

/// Creates a task in a vacant slot, as READY if it must wait for a predecessor or a dependency.
pub(crate) fn fill(
    context: &ServiceContext<'_>,
    key: SlotKey,
    history: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let desired = if context.has_stopping(history) || context.awaits_dependency(history) {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let template = context.task_template();
    let action = plan.create(context.service, key, template, desired, context.now);
    plan.add(vec![action]);
}

/// The actions that remove all tasks of a slot, including its history.
pub(crate) fn remove(slot: &Slot<'_>) -> Vec<store::Action> {
    slot.tasks.iter().map(|task| desire(task, TaskState::Remove)).collect()
}

fn lowest_free(filled: &BTreeMap<SlotKey, Slot<'_>>, count: usize) -> Vec<SlotKey> {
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

fn worth(context: &ServiceContext<'_>, task: &Task) -> Worth {
    let is_spec_trusted = context.is_rolling_back() || context.working == Working::Spec;
    if task.status.state != TaskState::Running {
        Worth::NotRunning
    } else if is_spec_trusted && context.is_outdated(task) {
        Worth::RunningFailedSpec
    } else {
        Worth::Running
    }
}

/// Selects the slots to remove when scaling down: those of the least worth. Among equals, slots
/// without a single node come first, then those on the nodes with the most tasks, then those with
/// higher numbers.
fn surplus_slots(
    context: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    count: usize,
) -> Vec<SlotKey> {
    let mut slots: Vec<_> = filled
        .iter()
        .map(|(key, slot)| {
            let tasks = relevant_tasks(slot);
            let worth = tasks.iter().map(|task| worth(context, task)).max();
            let node = match tasks.as_slice() {
                [only] => only.node_id,
                _ => None,
            };
            (Reverse(worth), *key, node)
        })
        .collect();
    // Numbers the slots of each node from 1, the most valuable first. Among slots of equal worth,
    // the highest position is removed first, so slots without a single node get `u64::MAX`.
    slots.sort_unstable();
    let mut slots_per_node: HashMap<NodeId, u64> = HashMap::new();
    let mut ranked: Vec<_> = slots
        .into_iter()
        .map(|(Reverse(worth), key, node)| {
            let position = node.map_or(u64::MAX, |node| {
                let position = slots_per_node.entry(node).or_default();
                *position += 1;
                *position
            });
            (worth, Reverse(position), Reverse(key))
        })
        .collect();
    ranked.sort_unstable();
    ranked.into_iter().take(count).map(|(_, _, Reverse(key))| key).collect()
}

/// The tasks that determine the node of a slot: the live ones, or else the last one.
fn relevant_tasks<'s>(slot: &Slot<'s>) -> Vec<&'s Task> {
    let live: Vec<_> = slot.live().collect();
    if live.is_empty() { slot.newest().into_iter().collect() } else { live }
}

#[cfg(test)]
mod tests;
