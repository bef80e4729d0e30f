//! The turn of a running task in an update: it waits for the objections to its stop, and does not
//! come once another member of its set has failed with the same deployment.
//!
//! ```text
//! db1          db2                       db3
//! replaced     waits, as db1 is down     waits
//! monitored    waits                     waits
//! completed    replaced                  waits, as db2 is down
//!              has failed: paused        paused too, and keeps its task
//! ```

use scheduler::Stops;
use types::change_plan::{Objection, ObjectionKind};
use types::update::UpdateCause;
use types::{ServiceId, Task};

use crate::service_context::ServiceContext;
use crate::service_plan::ServicePlan;

/// Decides to replace a running task, or returns the first objection. The service is planned again
/// when that may have ended.
pub(crate) fn take(
    context: &ServiceContext<'_>,
    old: &Task,
    no_node: Option<String>,
    plan: &mut ServicePlan<'_>,
) -> Result<(), Objection> {
    let stops = Stops::new(context.state, context.now).after(&plan.stopped);
    let mut objections = stops.objections(old, no_node).into_iter();
    let applies = |objection: &Objection| {
        objection.kind == ObjectionKind::NoNode || !is_overruled(context, old)
    };
    let Some(objection) = objections.find(applies) else {
        plan.stopped.insert(old.id);
        return Ok(());
    };
    if objection.kind == ObjectionKind::NoNode {
        plan.awaits_node = true;
    } else {
        if let Some(at) = stops.review_at(context.service) {
            plan.wake(at);
        }
        plan.awaits_task = true;
    }
    Err(objection)
}

/// A forced restart of a migration, as by `job run`, is how users replace one that hangs.
fn is_overruled(context: &ServiceContext<'_>, old: &Task) -> bool {
    let service = context.service;
    service.stops_anyway()
        || (service.is_migration() && old.spec.force_update != service.spec.task.force_update)
}

/// The member of the service's set whose update has failed since this service got its spec.
pub(crate) fn failed_member(context: &ServiceContext<'_>) -> Option<ServiceId> {
    let service = context.service;
    if context.is_rolling_back() || service.stops_anyway() {
        return None;
    }
    let failed = context.state.set_of(service).into_iter().find(|member| {
        let cause = member.update_status.as_ref().and_then(|status| status.cause);
        let failed_at = if member.is_paused() { member.meta.version } else { member.spec_version };
        member.id != service.id
            && matches!(cause, Some(UpdateCause::TaskFailed(_)))
            && failed_at > service.spec_version
    });
    failed.map(|member| member.id)
}
