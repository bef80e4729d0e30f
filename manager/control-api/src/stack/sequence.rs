//! Gives the services of a draft their [stages](Stage), which the orchestrator then advances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Action, Object, ObjectId, State};
use types::change_plan::ObjectEffect;
use types::dependency::Dependency;
use types::deployment::{Outcome, Rollout, Stage};
use types::task::RestartCondition;
use types::{Service, TaskState, Timestamp};

use super::draft::Draft;
use crate::migration;
use crate::service::stack_services;

/// A service that the draft creates, changes or keeps.
struct Member<'d> {
    stored: Option<&'d Service>,
    planned: &'d Service,
    is_migration: bool,
    /// Whether another service waits for its completion.
    is_awaited: bool,
    before: &'d State,
    /// The state with the changes of the draft.
    state: &'d State,
}

/// Lets each changed service wait for its dependencies, and repeats the migrations that have failed.
/// The job that masks copies only takes part while there is one to mask.
pub(super) fn queue(draft: &mut Draft<'_>) {
    let now = draft.now;
    revise(draft, |member, warnings| {
        let planned = member.planned;
        if planned.spec.masks_copies() && !member.state.is_unmasked(&planned.spec) {
            let is_kept = member.stored.is_some_and(|stored| stored.spec == planned.spec);
            let last_run = member.stored.unwrap_or(planned).job_status;
            return (!is_kept).then(|| planned.clone().skipped(last_run));
        }
        let service = queued(member, now)?;
        warnings.extend(migration::withdrawal_warning(member.state, &service));
        if member.state.has_earlier_run(&service) {
            warnings.push(migration::waiting_warning(&service));
            return Some(service.with_stage(Stage::Waiting));
        }
        Some(service)
    });
}

/// For a rollback: ends all waits, and lets no migration start. One that returns data also stops
/// all services, and any other starts those that were stopped.
pub(super) fn skip(draft: &mut Draft<'_>) {
    if draft.data_return.is_some() {
        // The warnings about migrations concern changes to data, which this rollback undoes.
        return revise(draft, |member, _| {
            Some(skipped(member, &mut vec![]).unwrap_or_else(|| member.planned.clone()).stopped())
        });
    }
    revise(draft, |member, warnings| {
        let service = skipped(member, warnings);
        if member.planned.is_stopped {
            return Some(service.unwrap_or_else(|| member.planned.clone()).started());
        }
        service
    });
    for service in
        stack_services(&draft.state, &draft.stack).filter(|service| service.is_migration())
    {
        draft.changes.warnings.extend(migration::lockouts(&draft.state, service));
    }
}

/// The service after a rollback; `None` if it neither waits nor is a migration that could start.
fn skipped(member: &Member<'_>, warnings: &mut Vec<String>) -> Option<Service> {
    let planned = member.planned;
    if !member.is_migration && !has_run_once(member) {
        let service = with_role(planned.clone(), member).with_stage(Stage::Free);
        return (planned.stage() != Stage::Free).then_some(service);
    }
    let is_kept = member.stored.is_some_and(|stored| stored.spec == planned.spec);
    if is_kept && (planned.stage() == Stage::Skipped || member.state.has_completed(planned)) {
        return None;
    }
    let service = planned.clone().skipped(member.stored.unwrap_or(planned).job_status);
    warnings.push(migration::skipping_warning(member.state, &service));
    warnings.extend(migration::withdrawal_warning(member.state, &service));
    Some(service)
}

/// Warns of the running migrations that the draft removes, or whose dependencies it removes.
pub(super) fn warn_of_interruptions(draft: &mut Draft<'_>) {
    let loses_tasks = |old: &Service| {
        let new = draft.state.service(old.id);
        new.is_none_or(|new| !old.is_migration() && migration::removes_tasks(old, new))
    };
    let visible = draft.api.state();
    let stopped = visible.services_of_stack(&draft.stack).filter(|old| loses_tasks(old));
    let warnings = migration::interruptions(&visible, stopped);
    draft.changes.warnings.extend(warnings);
}

/// The service in the sequence that begins `now`; `None` if it has no part in it.
fn queued(member: &Member<'_>, now: Timestamp) -> Option<Service> {
    let planned = member.planned;
    let must_repeat = member.is_migration && needs_another_run(member);
    // No other service waits for the end of this one any longer, so it may be a server.
    let has_lost_role = planned.is_migration() && !member.is_migration;
    let takes_part = must_repeat || has_lost_role || starts_tasks(member);
    if !takes_part {
        return None;
    } else if planned.spec.schedule.is_some() {
        // It waits for nothing, and only belongs to the release so that it can return with it.
        let moment = member.before.moment(now);
        return planned.may_return().then(|| planned.clone().queued(Stage::Free, moment));
    }
    let mut service = planned.clone();
    if must_repeat {
        service = service.repeated(now);
        service.rollout = Some(Rollout { outcome: Outcome::Unfinished, ..service.rollout() });
    }
    // A version that has worked, and is only restarted, no longer belongs to its earlier release.
    if service.may_return() && service.fallback().is_none() {
        service.rollout = Some(Rollout { may_return: false, ..service.rollout() });
    }
    let stage = if service.spec.depends_on.is_empty() { Stage::Free } else { Stage::Waiting };
    Some(with_role(service, member).queued(stage, member.before.moment(now)))
}

/// Whether the present run of a migration is of no use for this deployment.
fn needs_another_run(member: &Member<'_>) -> bool {
    let Member { stored: Some(stored), planned, before, state, .. } = member else { return false };
    // The return of a failed release has skipped a migration that the copied data needs.
    let misses_copy = stored.stage() == Stage::Skipped && state.is_unmasked(&planned.spec);
    if misses_copy || state.has_failed_run(planned) || state.keeps_failing(planned) {
        return true;
    }
    if starts_tasks(member) {
        // The data may have been restored since the run that a rollback has left behind.
        return stored.stage() == Stage::Skipped && state.has_completed(planned);
    }
    let is_replaced = |dependency: &Dependency| {
        let [old, new] = [before, state].map(|side| side.service_by_name(&dependency.service));
        old.zip(new).is_some_and(|(old, new)| {
            old.spec.needs_other_tasks(&new.spec) || (old.is_paused() && !new.is_paused())
        })
    };
    let loses_database =
        || !state.has_completed(planned) && planned.spec.depends_on.iter().any(is_replaced);
    member.is_awaited && planned.stage() == Stage::Free && loses_database()
}

/// Whether a service that no other one awaits has done its work, both in its present version and in
/// the target of a rollback. The present one alone could be a faulty server that exits with 0.
fn has_run_once(member: &Member<'_>) -> bool {
    let Member { stored: Some(stored), planned, before, .. } = member else { return false };
    let tasks = before.tasks_of_service(stored.id);
    let of_target = tasks.filter(|task| task.spec.is_same_work(&planned.spec.task));
    let last = of_target.max_by_key(|task| task.meta.creation());
    before.finished_slots(stored) > 0
        && (stored.stage() == Stage::Skipped || before.has_completed(stored))
        && planned.spec.task.restart_policy.condition != RestartCondition::Any
        && last.is_some_and(|task| task.status.state == TaskState::Complete)
}

fn with_role(service: Service, member: &Member<'_>) -> Service {
    let rollout = Rollout { is_migration: member.is_migration, ..service.rollout() };
    Service { rollout: Some(rollout), ..service }
}

/// Whether the draft starts or retries a version of the service, or restarts it.
fn starts_tasks(member: &Member<'_>) -> bool {
    let Member { stored: Some(stored), planned, .. } = member else { return true };
    let returns =
        stored.fallback().is_some_and(|working| !working.needs_other_tasks(&planned.spec));
    if returns && !member.is_migration {
        return false;
    }
    stored.spec.needs_other_tasks(&planned.spec)
        || stored.job_iteration() != planned.job_iteration()
        || stored.stage() == Stage::Blocked
        || (stored.is_paused() && !planned.is_paused())
}

/// Writes the services for which `change` has a result, also if the draft has kept them so far.
fn revise(
    draft: &mut Draft<'_>,
    change: impl Fn(&Member<'_>, &mut Vec<String>) -> Option<Service>,
) {
    warn_of_interruptions(draft);
    let state = &draft.state;
    let awaited: BTreeSet<_> = migration::awaited(state, stack_services(state, &draft.stack));
    let mut revised = BTreeMap::new();
    for (object_id, object) in &mut draft.changes.objects {
        let ObjectId::Service(id) = *object_id else { continue };
        let stored = draft.before.service(id).map(Arc::as_ref);
        let warnings = &mut draft.changes.warnings;
        let Some(planned) = state.service(id) else { continue };
        let is_awaited = awaited.contains(&id);
        let is_migration =
            planned.spec.schedule.is_none() && (planned.spec.mode.is_job() || is_awaited);
        let member =
            Member { stored, planned, is_migration, is_awaited, before: &draft.before, state };
        let Some(service) = change(&member, warnings) else { continue };
        if object.effect == ObjectEffect::Keep {
            // The mere end of a wait is no change that users see.
            if planned.stage() != Stage::Waiting || is_migration {
                object.effect = ObjectEffect::Update;
            }
            draft.actions.push(Action::Update(service.into()));
        } else {
            revised.insert(id, service);
        }
    }
    for action in &mut draft.actions {
        if let Action::Create(Object::Service(written)) | Action::Update(Object::Service(written)) =
            action
            && let Some(service) = revised.remove(&written.id)
        {
            // The state of the draft has versions that the store does not have.
            *written = Arc::new(Service {
                meta: written.meta,
                spec_version: written.spec_version,
                ..service
            });
        }
    }
}
