//! Advances a service through the [stages](Stage) of its stack's deployment. While the service is
//! held, its slots are planned like those of a paused update (`held`).

use std::ops::ControlFlow;

use store::Obstacle;
use types::deployment::Stage;
use types::update::{UpdateCause, UpdateState, UpdateStatus};
use types::{Service, Task, TaskState};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, set_desired};
use crate::update::automatic_rollback;

/// Stores a new stage or status. `Break` means that the slots need no further plan now.
pub(crate) fn plan(
    context: &ServiceContext<'_>,
    tasks: &[&Task],
    plan: &mut ServicePlan<'_>,
) -> ControlFlow<()> {
    let service = context.service;
    if service.stage().is_held() {
        let next = advanced(context);
        if next != *service {
            plan.service = Some(next);
            return ControlFlow::Break(());
        }
    }
    if !must_rest(context) {
        // The plan of a job ignores an earlier run that has ended, and the reaper would keep it.
        let ended = tasks.iter().filter(|task| {
            service.is_migration()
                && task.job_iteration != service.job_iteration()
                && task.is_runnable()
                && task.status.state.is_terminal()
        });
        ended.for_each(|task| plan.add(vec![set_desired(task, TaskState::Shutdown)]));
        return ControlFlow::Continue(());
    }
    // A task that is at work may end, but none starts or is restarted.
    for task in tasks.iter().filter(|task| task.is_runnable()) {
        if !context.can_continue(task) {
            plan.add(vec![set_desired(task, TaskState::Shutdown)]);
        } else if task.status.state < TaskState::Starting {
            plan.add(vec![set_desired(task, TaskState::Remove)]);
        }
    }
    ControlFlow::Break(())
}

/// Whether the service is a migration whose ordinary plan would stop or repeat an earlier run.
fn must_rest(context: &ServiceContext<'_>) -> bool {
    let service = context.service;
    match service.stage() {
        Stage::Free => false,
        Stage::Skipped => true,
        Stage::Waiting | Stage::Blocked => {
            context.state.has_earlier_run(service)
                || (service.is_migration() && needs_update(context))
        }
    }
}

/// Whether the turn of the service begins with a rolling update.
fn needs_update(context: &ServiceContext<'_>) -> bool {
    !context.service.spec.mode.is_job() && context.comparison.has_differing_tasks()
}

/// The held service with the stage and the status that follow from its dependencies.
fn advanced(context: &ServiceContext<'_>) -> Service {
    let service = context.service;
    let obstacle = context.state.obstacle(service);
    let (stage, update_state, cause) = match &obstacle {
        None => (Stage::Free, UpdateState::Updating, None),
        Some(Obstacle::Pending(_)) => (Stage::Waiting, UpdateState::Updating, None),
        Some(Obstacle::Failed(first)) => {
            (Stage::Blocked, UpdateState::Paused, Some(UpdateCause::DependencyFailed(first.id)))
        }
    };
    // Without a fallback, the present spec is the one that works, or none does.
    if let Some(cause) = cause
        && service.fallback().is_some()
        && let Ok(Some(returned)) = automatic_rollback(context, cause)
    {
        return returned;
    }
    let next = service.clone().with_stage(stage);
    let old_status = service.update_status.clone();
    if service.trial.is_some() {
        // The plan of the trial describes the obstacle.
        return next.with_status(old_status);
    }
    // The update starts again at its turn, so that earlier failures of tasks do not count for it.
    let status = old_status
        .filter(|_| stage.is_held())
        .unwrap_or_else(|| UpdateStatus::begin(update_state, context.now))
        .with_state(update_state, cause)
        .with_remark(obstacle.map(|obstacle| obstacle.to_string()).as_deref());
    next.with_status((stage == Stage::Blocked || needs_update(context)).then_some(status))
}
