//! The objects of a stack before a change, which a rollback restores.

use store::{Action, Kind, Object};
use types::deployment::Deployment;
use types::stack::{ServiceCredentials, Stack, StackObjects};
use types::{Service, ServiceSpec};

use super::draft::{Draft, stack_objects};
use super::stopped::is_stopped;
use super::write::fits_in_transaction;

impl Draft<'_> {
    /// The deployment and the rollback objects for the stack's record. There are no objects for a
    /// new stack, or if they are too large, which adds a warning.
    pub(super) fn deployment_and_previous(&mut self) -> (Option<Deployment>, Option<StackObjects>) {
        if let Some(stored) = self.stored()
            && self.data_return.is_none()
            && self.changes_no_spec(stored)
        {
            let mut deployment = stored.deployment.clone();
            // A plain rollback gives up a return of data, so that a later one does not count as done.
            if let Some(given_up) = &mut deployment
                && is_stopped(&self.before, &self.stack)
            {
                given_up.data = None;
            }
            // Deploying the same files again must keep the objects to which a rollback returns.
            return (deployment, stored.previous.clone());
        }
        let deployment = self.deployment();
        let objects = self.objects_before();
        if !self.removed_contents_fit(&deployment, &objects) {
            let warning = "the removed secrets and configs are too large to keep: this change \
                           cannot be rolled back";
            self.changes.warnings.push(warning.to_owned());
            return (Some(deployment), None);
        }
        let previous = (objects != StackObjects::default()).then_some(objects);
        (Some(deployment), previous)
    }

    /// Whether the actions only complete interrupted removals, or write services with their present
    /// spec, which resumes their updates or replaces their credentials.
    fn changes_no_spec(&self, stored: &Stack) -> bool {
        let removed_ids = || stored.previous.iter().flat_map(|objects| &objects.removed);
        let keeps_spec = |action: &Action| match action {
            Action::Update(Object::Service(new)) => {
                self.before.service(new.id).is_some_and(|old| old.spec == new.spec)
            }
            Action::Remove { id, .. } => removed_ids().any(|removed| removed == id.text()),
            _ => false,
        };
        !self.actions.is_empty() && self.actions.iter().all(keeps_spec)
    }

    /// The objects of the stack before this change. Only removed secrets and configs keep their
    /// data, because the store still has the data of the others.
    fn objects_before(&self) -> StackObjects {
        let mut objects = StackObjects::default();
        // These networks only wait for their last task to end, and no longer belong to the stack.
        let leaving_networks = self.stored().map(|stack| &stack.leaving[..]).unwrap_or_default();
        for kind in [Kind::Network, Kind::Secret, Kind::Config, Kind::Service] {
            for object in stack_objects(&self.before, &self.stack, kind) {
                let id = object.id();
                let is_removed = self.state.object(id).is_none();
                match object {
                    Object::Network(network) if !leaving_networks.contains(&network.id) => {
                        objects.networks.push(network.as_ref().clone());
                    }
                    Object::Secret(secret) if is_removed => {
                        objects.secrets.push(secret.as_ref().clone());
                    }
                    Object::Secret(secret) => objects.secrets.push(secret.without_data()),
                    Object::Config(config) if is_removed => {
                        objects.configs.push(config.as_ref().clone());
                    }
                    Object::Config(config) => objects.configs.push(config.without_data()),
                    Object::Service(service) => {
                        let spec = self.deployed_spec(&service);
                        objects.services.push(spec.clone());
                        let image = spec.task.container.image.reference();
                        if let Some(sealed) = image.and_then(|image| service.logins.get(image)) {
                            objects.credentials.push(ServiceCredentials {
                                service_name: service.spec.name.clone(),
                                service_id: service.id,
                                sealed: sealed.clone(),
                            });
                        }
                    }
                    _ => continue,
                }
                if is_removed {
                    objects.removed.push(id.text().to_owned());
                }
            }
        }
        objects
    }

    /// The spec to which a rollback of the stack returns a service. If the service was updated
    /// alone since the stack's deployment, that is its working version.
    fn deployed_spec<'s>(&'s self, service: &'s Service) -> &'s ServiceSpec {
        let stack_deployment = self.stored().and_then(|stack| stack.deployment.as_ref());
        // A rollback that only undoes such updates must not leave them in the history.
        if stack_deployment
            .is_some_and(|present| Some(present.origin()) == self.restored_deployment)
            && let Some(restored) = self.state.service(service.id)
        {
            return &restored.spec;
        }
        let was_updated_alone = stack_deployment
            .is_some_and(|of_stack| service.present_deployment().is_after(of_stack));
        if was_updated_alone { service.fallback().unwrap_or(&service.spec) } else { &service.spec }
    }

    /// Whether a transaction can store the data of the removed secrets and configs.
    fn removed_contents_fit(&self, deployment: &Deployment, objects: &StackObjects) -> bool {
        let secrets = objects.secrets.iter().flat_map(|secret| &secret.versions);
        let configs = objects.configs.iter().flat_map(|config| &config.versions);
        let record = || Stack {
            previous: Some(objects.clone()),
            deployment: Some(deployment.clone()),
            ..self.record()
        };
        let has_no_data = secrets.chain(configs).all(|version| version.data.is_empty());
        has_no_data || fits_in_transaction(&[Action::Create(record().into())])
    }
}
