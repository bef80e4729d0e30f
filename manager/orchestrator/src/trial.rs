//! Trials, which are canary or blue-green deployments: keeps the stable tasks and the candidates of
//! each slot running, and advances the steps.
//!
//! Stable tasks have the previous spec, and candidates the new one. A candidate shares its slot
//! with a stable task. Each side is planned like a service of its own, so failed, drained and lost
//! tasks are replaced on their side. The states of a trial for four replicas and `25%:10m,50%`:
//!
//! ```text
//! Starting  1 candidate starts beside the 4 stable tasks
//! Running   it receives 25% of the connections for 10 minutes
//! Starting  a second candidate starts; the share is still 25%
//! Waiting   both receive 50% until a user promotes the service
//! Passed    they replace the stable tasks of their slots; a rolling update does the rest
//! ```
//!
//! Failed candidates or too many errors pause the trial or roll it back, as the failure action
//! says.

mod steps;

use types::deployment::Rollout;
use types::service::labels::Settings;
use types::trial::{Side, Trial, TrialState, Verdict};
use types::update::{UpdateCause, UpdateOrder, UpdateState, UpdateStatus};
use types::{Service, Task, TaskState, Timestamp, Version};

use self::steps::Summary;
use crate::held::{self, Contexts};
use crate::service_context::{ServiceContext, SlotState};
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, Slots, group_by_slot, has_ended_badly};
use crate::update::RunningSince;
use crate::{replicated, update};

/// Plans a service that has a trial.
pub(crate) fn plan(
    context: &ServiceContext<'_>,
    trial: Trial,
    tasks: &[&Task],
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) {
    let [stable, candidate_tasks, withdrawn] = [Side::Stable, Side::Candidate, Side::Withdrawn]
        .map(|side| {
            let all = tasks.iter().copied();
            all.filter(|task| trial.side(task.spec_version) == side).collect::<Vec<_>>()
        });
    // Withdrawn tasks have a spec that is neither the stable one nor still being tried.
    for task in withdrawn.iter().filter(|task| task.is_runnable()) {
        plan.add(vec![set_desired(task, TaskState::Shutdown)]);
    }
    let candidate_slots = group_by_slot(&candidate_tasks);
    // A trial is open until it has passed, or is rolled back or replaced.
    if !trial.is_open() {
        return close(context, trial, &group_by_slot(&stable), &candidate_slots, plan);
    }
    if trial.first_stable_version != Version::default() {
        // The candidates of an earlier trial have become stable, which has withdrawn all tasks with
        // a lower spec version. The field is cleared once the plan has no more of them to stop.
        if plan.groups.is_empty() {
            let cleared = Trial { first_stable_version: Version::default(), ..trial };
            plan.service = Some(Service { trial: Some(cleared), ..context.service.clone() });
        }
        return;
    }
    let replicas = context.service.spec.mode.replicas().unwrap_or_default();
    let stable_slots = plan_stable(context, trial, &stable, running_since, plan);
    let Settings { update_steps, max_error_rate, .. } = context.service.spec.settings();
    let needed = steps::candidates_needed(trial, &update_steps, replicas);
    let candidates = fill_candidates(context, trial, stable_slots, needed, candidate_slots, plan);
    keep_candidates(context, &candidates, running_since, plan);
    if trial.state == TrialState::Paused {
        return;
    }
    let started_at = context.service.update_status.as_ref().map(|status| status.started_at);
    let status_with = |message| UpdateStatus {
        state: UpdateState::Updating,
        started_at: started_at.unwrap_or(context.now),
        completed_at: Timestamp::default(),
        message,
        cause: None,
    };
    // The error rate only counts while the candidates have the share of the step.
    let limit = if trial.has_reached_step() { max_error_rate } else { None };
    let verdict = limit.map(|limit| trial.requests.verdict(limit));
    let template = status_with(String::new());
    if stop_on_failure(context, trial, needed, &candidates, verdict, &template, plan) {
        return;
    }
    let summary = summarize(context, needed, max_error_rate, &candidates);
    let next = steps::advance(trial, &update_steps, &summary, context.now);
    if let Some(at) = steps::end_time(next, &update_steps).filter(|at| *at > context.now) {
        plan.wake(at);
    }
    let name = &context.service.spec.name;
    let status = Some(status_with(steps::describe(next, &update_steps, &summary, name)));
    if next != trial || status != context.service.update_status {
        plan.service =
            Some(Service { trial: Some(next), ..context.service.clone().with_status(status) });
    }
}

/// Pauses the trial or rolls it back if candidates have failed, and returns whether it did. A new
/// status is `status` with another state and message.
fn stop_on_failure(
    context: &ServiceContext<'_>,
    trial: Trial,
    needed: usize,
    candidates: &Slots<'_>,
    verdict: Option<Verdict>,
    status: &UpdateStatus,
    plan: &mut ServicePlan<'_>,
) -> bool {
    let failed: Vec<&Task> =
        candidates.values().filter_map(|slot| failed_candidate(trial, slot)).collect();
    if let Some(first) = failed.first()
        && update::exceeds_ratio(context.update_config(), failed.len(), needed)
    {
        update::fail_because(context, status, UpdateCause::TaskFailed(first.id), plan);
    } else if verdict == Some(Verdict::Bad) {
        update::fail_because(context, status, UpdateCause::Errors(trial.requests.into()), plan);
    } else if let Some(task) = candidates.values().find_map(|slot| abandoned(context, trial, slot))
    {
        // A step only ends when all of its candidates run, which can no longer happen.
        let paused =
            status.with_state(UpdateState::Paused, Some(UpdateCause::TaskAbandoned(task.id)));
        plan.service = Some(context.service.clone().with_status(Some(paused)));
    }
    // A failure that has not rolled the trial back pauses it, and takes the candidates out of
    // service.
    if let Some(service) = plan.service.as_mut().filter(|service| service.open_trial().is_some()) {
        service.trial = Some(Trial { state: TrialState::Paused, share: 0, ..trial });
    }
    plan.service.is_some()
}

/// Keeps all replicas running, as a copy of the service with the stable spec. Returns their slots.
fn plan_stable(
    context: &ServiceContext<'_>,
    trial: Trial,
    tasks: &[&Task],
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) -> Vec<SlotKey> {
    let replicas = context.service.spec.mode.replicas().unwrap_or_default();
    let spec = context.service.stable_spec().clone();
    let service = held::working_side(context.service, spec, trial.stable_version, tasks);
    let context = ServiceContext::new(context.state, &service, tasks, context.now);
    let contexts = Contexts::single(&context, running_since);
    let filled = replicated::resize(contexts, replicas, group_by_slot(tasks), plan);
    contexts.maintain(&filled, plan);
    filled.into_keys().collect()
}

/// Keeps the candidates running. One that predates a forced restart or a new secret is replaced
/// start-first, so that it serves its share until its successor runs.
fn keep_candidates(
    context: &ServiceContext<'_>,
    slots: &Slots<'_>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) {
    let mut live = slots.clone();
    live.retain(|_, slot| context.slot_state(slot) == SlotState::Live);
    let tasks: Vec<&Task> = live.values().flat_map(|slot| slot.tasks.clone()).collect();
    let mut service = context.service.clone();
    if tasks.iter().any(|task| task.is_runnable() && context.is_outdated(task)) {
        service.spec.update_config.order = UpdateOrder::StartFirst;
    }
    let context = ServiceContext::new(context.state, &service, &tasks, context.now);
    Contexts::single(&context, running_since).maintain(&live, plan);
}

/// Gives `needed` of the slots in `keys` a candidate, the lowest slots first, and removes all other
/// candidates. Returns the selected slots.
fn fill_candidates<'s>(
    context: &ServiceContext<'_>,
    trial: Trial,
    mut keys: Vec<SlotKey>,
    needed: usize,
    mut existing: Slots<'s>,
    plan: &mut ServicePlan<'_>,
) -> Slots<'s> {
    // Slots that have a candidate come first, so that scaling does not move candidates.
    keys.sort_by_key(|key| !existing.contains_key(key));
    let mut kept = Slots::new();
    for key in keys.into_iter().take(needed) {
        let slot = existing.remove(&key).unwrap_or_default();
        match context.slot_state(&slot) {
            SlotState::Live => {}
            // The slot is not filled again, because the trial pauses.
            SlotState::Dead if abandoned(context, trial, &slot).is_some() => {}
            SlotState::Dead | SlotState::Vacant => replicated::fill(context, key, &slot, plan),
        }
        kept.insert(key, slot);
    }
    for slot in existing.values() {
        plan.add(replicated::removal_of(slot));
    }
    kept
}

/// Whether the end of a candidate counts against its spec. It does not if the container was lost
/// with its machine, or if a user has resumed the trial since.
fn is_at_fault(trial: Trial, task: &Task) -> bool {
    task.status.applied_at >= trial.resumed_at && !task.was_lost()
}

/// The last candidate of a slot, if its restart policy allows no other.
fn abandoned<'s>(context: &ServiceContext<'_>, trial: Trial, slot: &Slot<'s>) -> Option<&'s Task> {
    slot.newest()
        .filter(|task| context.slot_state(slot) == SlotState::Dead && is_at_fault(trial, task))
}

fn failed_candidate<'s>(trial: Trial, slot: &Slot<'s>) -> Option<&'s Task> {
    let mut tasks = slot.tasks.iter().copied();
    tasks.find(|task| has_ended_badly(task) && is_at_fault(trial, task))
}

/// Whether a task of the slot runs on a reachable node.
fn is_serving(context: &ServiceContext<'_>, slot: &Slot<'_>) -> bool {
    slot.live().any(|task| {
        context.runs(task) && context.node_of(task).is_some_and(|node| !node.status.is_unreachable)
    })
}

/// Describes the candidates in these slots for the decision about the step.
fn summarize(
    context: &ServiceContext<'_>,
    needed: usize,
    max_error_rate: Option<f64>,
    slots: &Slots<'_>,
) -> Summary {
    let not_serving: Vec<_> = slots.values().filter(|slot| !is_serving(context, slot)).collect();
    let mut newest = not_serving.iter().filter_map(|slot| slot.newest());
    let obstacle = match newest.find(|task| !task.status.err.is_empty()) {
        Some(task) => Some(format!("waiting for {}: {}", task.name(), task.status.err)),
        None if context.service.spec.mode.replicas() == Some(0) => {
            Some("the service has no replicas".to_owned())
        }
        None => context.unmet_dependency.clone(),
    };
    Summary {
        needed,
        has_error_limit: max_error_rate.is_some(),
        all_run: slots.len() == needed && not_serving.is_empty(),
        obstacle,
    }
}

/// Ends a trial that is no longer open in two plans: the first stops the superfluous task of each
/// slot, the second clears the trial. In the other order, both sides would briefly get connections.
fn close(
    context: &ServiceContext<'_>,
    trial: Trial,
    stable: &Slots<'_>,
    candidates: &Slots<'_>,
    plan: &mut ServicePlan<'_>,
) {
    // If the candidates already have all connections, every stable task stops, even in a slot whose
    // candidate is missing, so that no visitor returns to the old version.
    let has_switched =
        trial.share == 100 && candidates.values().any(|slot| is_serving(context, slot));
    for (key, stable_slot) in stable {
        let stop = |task: &Task| set_desired(task, TaskState::Shutdown);
        let stops: Vec<_> = stable_slot.live().map(stop).collect();
        let candidate = candidates.get(key);
        if has_switched || candidate.is_some_and(|slot| is_serving(context, slot)) {
            plan.add(stops);
        } else if let Some(slot) = candidate.filter(|_| !stops.is_empty()) {
            // The rolling update replaces the task of this slot, within its parallelism.
            plan.add(replicated::removal_of(slot));
        }
    }
    if !plan.groups.is_empty() {
        return;
    }
    if trial.state == TrialState::Passed {
        // Starts the rolling update. Its new start time excludes the failures tolerated so far.
        update::store_start(context, stable, plan);
    }
    let service = plan.service.get_or_insert_with(|| context.service.clone());
    // A version with all connections counts as working for the next deployment.
    service.rollout = Some(Rollout {
        has_taken_over: has_switched || service.rollout().has_taken_over,
        ..service.rollout()
    });
    service.trial = None;
}
