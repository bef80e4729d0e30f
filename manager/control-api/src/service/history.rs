//! Lists the deployments of a service, and finds the spec of an earlier one.

use store::{Earlier, Object, ObjectId, State};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::{DeploymentView, Outcome};
use types::{Service, ServiceId, ServiceSpec};

use crate::history::{
    check_references, find_earlier, is_same_but_for_protections, service_entries, too_large_error,
};
use crate::plan::fields;
use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Returns the retained deployments of a service, oldest first.
    pub fn service_history(&self, key: &str) -> Result<Vec<DeploymentView>, Error> {
        let state = self.state();
        let service = key::service(&state, key)?;
        let stack = types::one_off::owning_stack(&service.spec.labels).map(String::as_str);
        // The specs have the same order as the entries. One that was too large to keep is `None`.
        let earlier = state.history(ObjectId::Service(service.id)).iter();
        let specs = earlier.map(Earlier::spec).chain([Some(service.spec.clone())]);
        let mut views: Vec<DeploymentView> = vec![];
        let mut previous_spec = None;
        for (entry, spec) in service_entries(&state, service).iter().zip(specs) {
            let number = entry.deployment.number;
            let follows_previous = views.last().is_some_and(|last| last.number + 1 == number);
            // The history can have gaps, and a spec is only compared with its direct predecessor.
            let old = if follows_previous { previous_spec } else { None };
            let changes = spec_changes(&state, number, old, spec.clone());
            views.push(self.deployment_view(stack, entry, changes));
            previous_spec = spec;
        }
        if let Some(present) = views.last_mut() {
            present.outcome = super::PresentOutcomes::new(&state, self.system.now()).of(service);
            present.trial = service.trial_position().unwrap_or_default();
        }
        Ok(views)
    }

    /// The target of a rollback without a number. An update that has only changed protections or
    /// maintenance is no release, and is skipped.
    pub(super) async fn previous_release(
        &self,
        state: &State,
        service: &Service,
    ) -> Result<ServiceSpec, Error> {
        let present = &service.spec;
        let previous = service.previous_spec.as_ref().ok_or_else(|| {
            Error::Precondition(format!("service {} does not have a previous spec", present.name))
        })?;
        let at_present_scale = |spec: ServiceSpec| ServiceSpec { mode: present.mode, ..spec };
        let is_other_release = |entry: &&Earlier| {
            let spec = entry.spec().map(at_present_scale);
            entry.outcome != Outcome::Failed
                && spec.is_none_or(|spec| !is_same_but_for_protections(&spec, present))
        };
        if previous != present
            && is_same_but_for_protections(previous, present)
            && let Some(entry) =
                state.history(ObjectId::Service(service.id)).iter().rfind(is_other_release)
        {
            let spec = self.earlier_spec(state, service, entry.deployment.number).await?;
            return Ok(at_present_scale(spec));
        }
        Ok(previous.clone())
    }

    /// The spec of an earlier deployment, if its secrets, configs, networks and image still exist.
    pub(super) async fn earlier_spec(
        &self,
        state: &State,
        service: &Service,
        number: u64,
    ) -> Result<ServiceSpec, Error> {
        let history = state.history(ObjectId::Service(service.id));
        let present_number = service.present_deployment().number;
        let earlier = find_earlier(history, present_number, number)?;
        let spec = earlier.spec().ok_or_else(|| too_large_error(earlier))?;
        check_references(state, &spec)?;
        let is_present_image = spec.task.container.image == service.spec.task.container.image;
        // The check does not use the logins of the service, so it would fail for a private image.
        let needs_credentials = !service.logins.is_empty();
        if !is_present_image && !needs_credentials {
            self.check_earlier_image(&spec).await?;
        }
        Ok(spec)
    }
}

/// The differences between the specs of two successive deployments, as far as they are known.
fn spec_changes(
    state: &State,
    number: u64,
    old: Option<ServiceSpec>,
    new: Option<ServiceSpec>,
) -> ChangePlan {
    let mut plan = ChangePlan::default();
    let Some(new) = new else {
        plan.warnings.push("its spec was too large to keep".to_owned());
        return plan;
    };
    if old.is_none() && number > 1 {
        let warning = "the spec before it is no longer known: these are all of its settings";
        plan.warnings.push(warning.to_owned());
    }
    // Scaling is not a deployment, so both specs get the same mode, which contains the replicas.
    let comparable_old = old.map(|old| ServiceSpec { mode: new.mode, ..old });
    // Only the specs are compared, so the ID does not matter.
    let to_object = |spec: ServiceSpec| Object::from(Service::new(ServiceId::MIN, spec));
    plan.objects.push(ObjectPlan {
        kind: "service".to_owned(),
        name: new.name.clone(),
        effect: if number == 1 { ObjectEffect::Create } else { ObjectEffect::Update },
        fields: fields::field_changes(
            comparable_old.map(to_object).as_ref(),
            &to_object(new),
            state,
        ),
    });
    plan
}

#[cfg(test)]
mod tests;
