//! The settings of updates that the files of a stack leave to the managers. Only these know whether a
//! service has data, because they name the volumes of its image.

use types::deployment::Rollout;
use types::deployment::release::UpdateDefaults;
use types::update::UpdateOrder;
use types::{Service, ServiceSpec};

use super::draft::Draft;

/// Lets the new tasks of a spec start first, if it suits that and its volumes have their names.
pub(super) fn select_orders(
    draft: &Draft<'_>,
    spec: &mut ServiceSpec,
    stored: Option<&Service>,
    defaults: UpdateDefaults,
) {
    if !defaults.selects_order || !spec.suits_start_first() {
        return;
    }
    // A service from an earlier release gets the order with its next version, so that a deployment of
    // unchanged files changes nothing.
    let keeps_order = stored.is_some_and(|stored| {
        stored.spec.update_config.order == UpdateOrder::StopFirst
            && !draft.api.replaces_tasks(&draft.state, stored, spec)
    });
    if keeps_order {
        return;
    }
    spec.update_config.order = UpdateOrder::StartFirst;
    if defaults.selects_rollback_order {
        spec.rollback_config.order = UpdateOrder::StartFirst;
    }
}

/// Lets a service that a deployment writes in place of `stored` return if its release fails.
pub(super) fn with_return(
    service: Service,
    stored: Option<&Service>,
    defaults: UpdateDefaults,
) -> Service {
    let old = service.rollout();
    // A job has no working version, but one with a schedule can have its next runs with the earlier one.
    let is_changed_job = service.spec.schedule.is_some()
        && stored.is_some_and(|stored| stored.spec.needs_other_tasks(&service.spec));
    // A trial has its own steps, and its own reaction to a failure.
    let is_in_release = (old.may_return || service.fallback().is_some() || is_changed_job)
        && service.open_trial().is_none();
    let rollout = Rollout {
        returns_with_release: defaults.returns,
        may_return: defaults.returns && is_in_release,
        ..old
    };
    if rollout == old { service } else { Service { rollout: Some(rollout), ..service } }
}
