//! The failure action: pauses a deployment, or returns to the version that works.

use std::sync::Arc;

use store::State;
use types::deployment::{Deployment, Effect, Event, Outcome, Stage, Working};
use types::route::Route;
use types::secret::ContentId;
use types::update::{FailureAction, UpdateCause, UpdateState, UpdateStatus};
use types::{Service, ServiceSpec, Timestamp};

use crate::held::may_have_changed_data;
use crate::service_context::ServiceContext;
use crate::service_plan::ServicePlan;

/// Pauses the update or rolls it back.
pub(crate) fn fail_because(
    context: &ServiceContext<'_>,
    status: &UpdateStatus,
    cause: UpdateCause,
    plan: &mut ServicePlan<'_>,
) {
    let obstacle = match automatic_rollback(context, cause) {
        Ok(Some(returned)) => {
            plan.service = Some(returned);
            return;
        }
        Ok(None) => None,
        Err(problem) => Some(problem),
    };
    let state =
        if context.is_rolling_back() { UpdateState::RollbackPaused } else { UpdateState::Paused };
    let status = status.with_state(state, Some(cause)).with_remark(obstacle.as_deref());
    let mut service = context.service.clone().with_status(Some(status));
    if let Some(rollout) = &mut service.rollout {
        // The failed version may have migrated data. New slots then do not get the previous one.
        let mut tasks = context.state.tasks_of_service(service.id);
        rollout.has_touched_data |= context.working == Working::Previous
            && tasks.any(|task| may_have_changed_data(task) && task.spec == service.spec.task);
    }
    plan.service = Some(service);
}

/// The service after its failure action has rolled it back; `None` if it pauses instead. The error
/// is the reason why the previous spec cannot return.
pub(crate) fn automatic_rollback(
    context: &ServiceContext<'_>,
    cause: UpdateCause,
) -> Result<Option<Service>, String> {
    let service = context.service;
    let rolls_back = context.update_config().failure_action == FailureAction::Rollback
        && service.phase().effect(Event::Failure) == Effect::Fail
        && !context.is_rolling_back()
        && !service.is_migration();
    if !rolls_back {
        return Ok(None);
    }
    returned(context.state, service, cause, context.now).map(Some)
}

/// The service after an automatic rollback. The rollback is a deployment of its own, so that the
/// history shows the deployment that failed. The error is that of [`usable_previous`].
pub(crate) fn returned(
    state: &State,
    present: &Service,
    cause: UpdateCause,
    now: Timestamp,
) -> Result<Service, String> {
    let mut previous = usable_previous(state, present)?;
    let exposure = state.exposure_after_rollback(&[present], &[&previous]).remove(0);
    exposure.apply_to(&mut previous);
    // `previous` may have been adjusted, and must still count as the previous spec.
    let failed = Service { previous_spec: Some(previous.clone()), ..present.clone() };
    let mut service = failed.rolled_back(previous, now);
    // As in Docker, no rollback returns to the spec that has failed.
    service.previous_spec = None;
    // It stays in its release, whose other services thus learn of the failure.
    if present.spec.task.rules().returns_together() {
        service = service.queued(Stage::Free, present.rollout().queued());
    }
    if let Some(status) = &mut service.update_status {
        *status = status.with_state(status.state, Some(cause));
    }
    // A rollback that leaves the spec unchanged begins no deployment.
    if service.deployment != failed.deployment {
        service.deployment = Some(Deployment {
            number: failed.present_deployment().number + 1,
            created_at: now,
            created_index: state.version().index,
            // The number 0 means that the deployment of the previous spec is unknown.
            restores: Some(failed.rollout().previous_number).filter(|number| *number > 0),
            is_automatic: true,
            replaced: Outcome::Failed,
            ..Deployment::default()
        });
    }
    Ok(service)
}

/// The previous spec of a service, for a rollback. Where its routes, ports or placement are no
/// longer possible, it gets those of the current spec. The error is the reason why its tasks still
/// cannot run.
pub(crate) fn usable_previous(state: &State, service: &Service) -> Result<ServiceSpec, String> {
    let mut previous =
        service.previous_spec.clone().ok_or("there is no previous spec to roll back to")?;
    if let Some(missing) = missing_content(state, &previous) {
        return Err(format!("the previous spec needs {missing}, which no longer exists"));
    }
    let check = |spec: &ServiceSpec| state.check_service(service.id, spec);
    if check(&previous).is_err() {
        let routes = available_routes(state, service, &previous);
        previous.set_routes(&routes);
    }
    if check(&previous).is_err() {
        previous.endpoint = service.spec.endpoint.clone();
    }
    let placement_problem = |spec: &ServiceSpec| scheduler::rollback_obstacle(state, service, spec);
    let mut problem = check(&previous).err().map(|(_reason, message)| message);
    if problem.is_none() && placement_problem(&previous).is_some() {
        let placement = service.spec.task.placement.clone();
        Arc::make_mut(&mut previous.task).placement = placement;
        problem = placement_problem(&previous);
    }
    problem.map_or(Ok(previous), |message| Err(format!("it cannot be rolled back: {message}")))
}

/// The routes of the previous spec that the service can still have. If the store rejects one, the
/// current route with the same name takes its place, with the previous target.
fn available_routes(state: &State, service: &Service, previous: &ServiceSpec) -> Vec<Route> {
    let current_routes = service.spec.routes();
    let available_or_current = |route: Route| {
        let mut probe_spec = ServiceSpec::default();
        probe_spec.set_routes(std::slice::from_ref(&route));
        if state.check_service(service.id, &probe_spec).is_ok() {
            return Some(route);
        }
        let current_route = current_routes.iter().find(|other| other.has_name_of(&route))?;
        Some(current_route.clone().with_target_of(&route))
    };
    previous.routes().into_iter().filter_map(available_or_current).collect()
}

/// A secret or config in the spec that was removed in the meantime.
fn missing_content(state: &State, spec: &ServiceSpec) -> Option<String> {
    let mut uses = spec.task.container.contents();
    let missing = uses.find(|used| match used.id {
        ContentId::Secret(id) => state.secret(id).is_none(),
        ContentId::Config(id) => state.config(id).is_none(),
    });
    missing.map(|used| format!("{} {}", used.id.kind(), used.name))
}
