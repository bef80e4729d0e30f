//! Jobs: each slot runs a task until one has completed.
//!
//! A *run* is one execution of the job, and has its own tasks; `job_iteration` is its number. The
//! next run waits until the tasks of the previous one have stopped, unless runs may overlap.

use std::collections::BTreeSet;

use store::State;
use types::deployment::Stage;
use types::schedule::Overlap;
use types::service::{JobStatus, ServiceMode};
use types::{Service, Task, TaskState, Timestamp};

use crate::global::{Eligibility, eligibility, stop};
use crate::replicated::{fill, removal_of};
use crate::restart;
use crate::service_context::{ServiceContext, SlotState};
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, Slots, group_by_slot, has_ended, has_ended_on_its_own};
use crate::supervise::{Replacement, supervise};

/// Maximum number of tasks to create in a plan. The next plan follows at once.
const NEW_TASKS_MAX: usize = 10_000;

/// Maximum number of runs at the same time.
const RUNS_MAX: u64 = 10;

struct Run<'s> {
    /// The service as it was during this run.
    service: Service,
    tasks: Vec<&'s Task>,
}

/// The runs that may be active, oldest first. The latest one has the age 0, and also gets the tasks
/// of runs that are no longer active.
fn possible_runs<'s>(service: &Service, tasks: &[&'s Task]) -> impl Iterator<Item = Run<'s>> {
    let earlier_runs = service.job_status.unwrap_or_default().earlier_runs;
    (0..=earlier_runs).rev().map(move |age| {
        let own_tasks = tasks.iter().copied().filter(|task| service.active_run(task) == age);
        let mut run = Run { service: service.clone(), tasks: own_tasks.collect() };
        if let Some(status) = &mut run.service.job_status {
            // In its copy of the service, each run is the latest and only one.
            status.job_iteration.index = status.job_iteration.index.saturating_sub(age);
            status.earlier_runs = 0;
        }
        run
    })
}

/// Plans the tasks of all runs.
pub(crate) fn plan(
    state: &State,
    service: &Service,
    tasks: &[&Task],
    now: Timestamp,
    plan: &mut ServicePlan<'_>,
) {
    if service.awaits_first_run() {
        return;
    }
    for run in possible_runs(service, tasks) {
        let context = ServiceContext::new(state, &run.service, &run.tasks, now);
        let slots = group_by_slot(&run.tasks);
        let is_latest = run.service.job_iteration() == service.job_iteration();
        let empty_slots = if is_latest { EmptySlots::Fill } else { EmptySlots::Skip };
        match service.spec.mode {
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                plan_replicated(&context, max_concurrent, total_completions, slots, plan)
            }
            ServiceMode::GlobalJob {} => plan_global(&context, empty_slots, slots, plan),
            ServiceMode::Replicated { .. } | ServiceMode::Global {} => {}
        }
    }
}

/// The status of a job whose next run starts now. `None` if the schedule does not permit it,
/// because an earlier run is still active.
#[must_use]
pub fn next_run(state: &State, service: &Service, now: Timestamp) -> Option<JobStatus> {
    let next = service.job_status?.next(now);
    let schedule = service.spec.schedule.as_ref();
    // Without a schedule, only a user starts a run, and that run replaces the active one.
    let overlap = schedule.map_or(Overlap::Replace, |schedule| schedule.overlap);
    match (overlap, active_runs(state, service, now)) {
        (Overlap::Replace, _) | (_, 0) => Some(next),
        (Overlap::Forbid, _) => None,
        (Overlap::Allow, earlier_runs) => {
            (earlier_runs < RUNS_MAX).then_some(JobStatus { earlier_runs, ..next })
        }
    }
}

/// Number of runs from the oldest active one to the latest one, inclusive; 0 if none is active.
#[must_use]
pub fn active_runs(state: &State, service: &Service, now: Timestamp) -> u64 {
    if service.job_status.is_none() || service.awaits_first_run() {
        return 0;
    }
    if service.stage() == Stage::Skipped {
        return u64::from(!state.migrating_tasks(service).is_empty());
    }
    let tasks: Vec<&Task> = state.tasks_of_service(service.id).map(|task| &**task).collect();
    let latest_index = service.job_iteration().unwrap_or_default().index;
    let oldest_active = possible_runs(service, &tasks).find(|run| is_active(state, run, now));
    let iteration = oldest_active.and_then(|run| run.service.job_iteration());
    iteration.map_or(0, |oldest| latest_index - oldest.index + 1)
}

/// Whether a task of the latest run has failed and may not be repeated.
#[must_use]
pub fn has_failed(state: &State, service: &Service) -> bool {
    if service.stage() == Stage::Skipped {
        return false;
    }
    let tasks = state.tasks_of_service(service.id).map(|task| &**task);
    let latest_tasks: Vec<&Task> =
        tasks.filter(|task| task.job_iteration == service.job_iteration()).collect();
    let slots = group_by_slot(&latest_tasks);
    let mut settled = slots.values().filter(|slot| has_settled(slot));
    settled.any(|slot| slot.newest().is_some_and(|task| task.status.state != TaskState::Complete))
}

fn is_active(state: &State, run: &Run<'_>, now: Timestamp) -> bool {
    let context = ServiceContext::new(state, &run.service, &run.tasks, now);
    // The latest run also has the tasks of runs that are no longer active, which do not count.
    let mut tasks = run.tasks.clone();
    tasks.retain(|task| task.job_iteration == run.service.job_iteration());
    let slots = group_by_slot(&tasks);
    let is_unfinished = |key| !slots.get(&key).is_some_and(has_settled);
    match run.service.spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => {
            (1..=total_completions).map(SlotKey::Number).any(is_unfinished)
        }
        // The only other mode of a job is the global one.
        _ => state.nodes().any(|node| {
            let key = SlotKey::Node(node.id);
            matches!(eligibility(&context, node), Eligibility::Fit) && is_unfinished(key)
        }),
    }
}

/// Whether the newest task of a slot has ended on its own, and is not restarted.
fn has_settled(slot: &Slot<'_>) -> bool {
    let is_settled = |task: &Task| has_ended_on_its_own(task) && !restart::is_allowed(slot, task);
    slot.newest().is_some_and(is_settled)
}

/// Plans a job that needs `total_completions` tasks, of which `max_concurrent` run at a time.
fn plan_replicated(
    context: &ServiceContext<'_>,
    max_concurrent: u64,
    total_completions: u64,
    mut slots: Slots<'_>,
    plan: &mut ServicePlan<'_>,
) {
    // Slots above `total_completions` remain from an earlier run with a higher number.
    let surplus = slots.split_off(&SlotKey::Number(total_completions.saturating_add(1)));
    for slot in surplus.values() {
        plan.add(removal_of(slot));
    }
    let mut busy_slots = 0;
    let mut stopping_keys = BTreeSet::new();
    for (key, slot) in &mut slots {
        if stop_earlier_runs(context, slot, plan) {
            stopping_keys.insert(*key);
        } else if context.slot_state(slot) == SlotState::Live {
            supervise(context, *key, slot, Replacement::Allowed, plan);
            busy_slots += u64::from(!has_settled(slot));
        }
    }
    let vacant = (1..=total_completions).map(SlotKey::Number).filter(|key| {
        let slot = slots.get(key);
        let is_vacant = slot.is_none_or(|slot| context.slot_state(slot) == SlotState::Vacant);
        is_vacant && !stopping_keys.contains(key)
    });
    let room = usize::try_from(max_concurrent.saturating_sub(busy_slots)).unwrap_or(usize::MAX);
    let keys_to_fill: Vec<SlotKey> = vacant.take(room.min(NEW_TASKS_MAX)).collect();
    if keys_to_fill.len() == NEW_TASKS_MAX {
        // New tasks only trigger plans of their own slots, so the remaining slots need a timer.
        plan.wake(context.now);
    }
    for key in keys_to_fill {
        let slot = slots.remove(&key).unwrap_or_default();
        fill(context, key, &slot, plan);
    }
}

/// Whether nodes without a task get one. An earlier run must not spread to nodes that join later.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptySlots {
    Fill,
    Skip,
}

/// Plans a job that runs once on each node.
fn plan_global(
    context: &ServiceContext<'_>,
    empty_slots: EmptySlots,
    mut slots: Slots<'_>,
    plan: &mut ServicePlan<'_>,
) {
    for node in context.state.nodes() {
        let key = SlotKey::Node(node.id);
        let mut slot = slots.remove(&key).unwrap_or_default();
        if slot.tasks.is_empty() && empty_slots == EmptySlots::Skip {
            continue;
        }
        if stop_earlier_runs(context, &mut slot, plan) {
            continue;
        }
        match eligibility(context, node) {
            Eligibility::Unfit => stop(context, &slot, plan),
            Eligibility::Paused => supervise(context, key, &slot, Replacement::Forbidden, plan),
            Eligibility::Fit if context.slot_state(&slot) == SlotState::Vacant => {
                fill(context, key, &slot, plan);
            }
            Eligibility::Fit => supervise(context, key, &slot, Replacement::Allowed, plan),
        }
    }
    // The remaining slots belong to removed nodes.
    for slot in slots.values() {
        plan.add(removal_of(slot));
    }
}

/// Stops the tasks of earlier runs, and returns whether there were any to stop. Afterwards `slot`
/// only lists the tasks of the current run, and earlier ones that were already stopping, for which
/// a new task must wait. The other tasks remain in the store as history.
fn stop_earlier_runs(
    context: &ServiceContext<'_>,
    slot: &mut Slot<'_>,
    plan: &mut ServicePlan<'_>,
) -> bool {
    let current = context.service.job_iteration();
    let is_earlier = |task: &Task| task.job_iteration != current && !has_ended(task);
    let running = slot.live().filter(|task| is_earlier(task));
    let stops: Vec<_> = running.map(|task| set_desired(task, TaskState::Shutdown)).collect();
    let has_stops = !stops.is_empty();
    plan.add(stops);
    let is_stopping = |task: &Task| is_earlier(task) && !task.is_runnable();
    slot.tasks.retain(|task| task.job_iteration == current || is_stopping(task));
    has_stops
}

#[cfg(test)]
mod tests;
