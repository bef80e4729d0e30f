//! Lists the deployments of a service, and finds the spec of an earlier one.

use store::{Earlier, Object, ObjectId, State};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::DeploymentView;
use types::{Service, ServiceId, ServiceSpec};

use crate::plan::fields;
use crate::{ControlApi, Error, history, key};

impl ControlApi {
    /// Returns the last deployments of a service, oldest first.
    pub fn service_history(&self, key: &str) -> Result<Vec<DeploymentView>, Error> {
        let state = self.state();
        let service = key::service(&state, key)?;
        let earlier = state.history(ObjectId::Service(service.id)).iter();
        let specs = earlier.map(Earlier::spec).chain([Some(service.spec.clone())]);
        let mut views: Vec<DeploymentView> = vec![];
        let mut previous_spec = None;
        for (entry, spec) in history::service_entries(&state, service).iter().zip(specs) {
            let number = entry.deployment.number;
            let follows_previous = views.last().is_some_and(|last| last.number + 1 == number);
            // The history can have gaps, and a spec is only compared with its direct predecessor.
            let old = if follows_previous { previous_spec } else { None };
            let changes = changes(&state, number, old, spec.clone());
            views.push(self.deployment_view(entry, changes));
            previous_spec = spec;
        }
        if let Some(present) = views.last_mut() {
            present.trial = service.trial_position().unwrap_or_default();
        }
        Ok(views)
    }

    /// The spec of an earlier deployment, if all that it needs still exists.
    pub(super) async fn earlier_spec(
        &self,
        state: &State,
        service: &Service,
        number: u64,
    ) -> Result<ServiceSpec, Error> {
        let entries = state.history(ObjectId::Service(service.id));
        let earlier = history::find(entries, service.present_deployment().number, number)?;
        let spec = earlier.spec().ok_or_else(|| history::too_large(earlier))?;
        history::check_references(state, &spec)?;
        let is_present_image = spec.task.container.image == service.spec.task.container.image;
        // An image that needs the service's credentials cannot be checked here, because only the
        // nodes use these credentials.
        if !is_present_image && service.registry_auth.is_empty() {
            self.check_earlier_image(&spec).await?;
        }
        Ok(spec)
    }
}

/// The differences between the specs of two successive deployments, as far as they are known.
fn changes(
    state: &State,
    number: u64,
    old: Option<ServiceSpec>,
    new: Option<ServiceSpec>,
) -> ChangePlan {
    let mut plan = ChangePlan::default();
    let Some(new) = new else {
        let warning = "its spec was too large to keep";
        plan.warnings.push(warning.to_owned());
        return plan;
    };
    if old.is_none() && number > 1 {
        let warning = "the spec before it is no longer known: these are all of its settings";
        plan.warnings.push(warning.to_owned());
    }
    // Scaling is not a deployment, so a different number of replicas is not shown as a change.
    let old = old.map(|old| ServiceSpec { mode: new.mode, ..old });
    // Only the specs are compared, so the ID does not matter.
    let object = |spec: ServiceSpec| Object::from(Service::new(ServiceId::MIN, spec));
    let name = new.name.clone();
    plan.objects.push(ObjectPlan {
        kind: "service".to_owned(),
        name,
        effect: if number == 1 { ObjectEffect::Create } else { ObjectEffect::Update },
        fields: fields::changes(old.map(object).as_ref(), &object(new), state),
    });
    plan
}

#[cfg(test)]
mod tests;
