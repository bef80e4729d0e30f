//! Plans a rollback to the objects of an earlier deployment.

use std::sync::Arc;

use seal::StoreKey;
use store::{Kind, Object, State};
use types::image::ImageName;
use types::secret::Content;
use types::service::JobStatus;
use types::stack::ServiceCredentials;
use types::{Meta, Network, SecretBytes, Service, ServiceId, ServiceSpec};

use super::deploy::has_paused_update;
use super::draft::{Draft, numbered};
use super::target::{lacks_data, select};
use crate::Error;
use crate::content::ContentKind;
use crate::history::{check_references, rolled_back};
use crate::image::seal_credentials;
use crate::service::check_change;

/// `to` is the number of the deployment. `None` selects the latest one that has worked.
pub(super) fn plan(draft: &mut Draft<'_>, to: Option<u64>) -> Result<(), Error> {
    let Some(target) = select(&draft.before, &draft.stack, to)? else {
        return Err(Error::Precondition(if draft.is_empty() {
            format!("nothing found in stack: {}", draft.stack)
        } else {
            "the stack has no earlier deployment: revert single services with `swarmctl service rollback`, \
                 or remove it with `swarmctl stack rm`"
                    .to_owned()
        }));
    };
    draft.restores = target.origin;
    draft.changes.warnings.extend(target.warning);
    let previous = &target.objects;
    let networks = previous.networks.iter().map(|network| (Kind::Network, &network.spec.name));
    let secrets = previous.secrets.iter().map(|secret| (Kind::Secret, &secret.spec.name));
    let configs = previous.configs.iter().map(|config| (Kind::Config, &config.spec.name));
    let services = previous.services.iter().map(|service| (Kind::Service, &service.name));
    let names = numbered(networks.chain(secrets).chain(configs).chain(services));
    draft.remove_services_except(&names);
    for network in &previous.networks {
        draft.attempt(Kind::Network, &network.spec.name, |draft| restore_network(draft, network));
    }
    for secret in &previous.secrets {
        restore_content(draft, secret);
    }
    for config in &previous.configs {
        restore_content(draft, config);
    }
    let restore = |draft: &mut Draft<'_>, spec: &ServiceSpec| {
        let mut credentials = previous.credentials.iter();
        restore_service(draft, spec, credentials.find(|kept| kept.service_name == spec.name))
    };
    for (spec, error) in draft.attempt_all(&previous.services, |spec| spec, restore) {
        // This only records the error as a problem of the service.
        draft.attempt(Kind::Service, &spec.name, |_| Err(error));
    }
    draft.remove_all_except(&names);
    draft.sort(&names);
    Ok(())
}

/// Restores a network with its previous ID, because the specs of services refer to that ID.
fn restore_network(draft: &mut Draft<'_>, previous: &Network) -> Result<(), Error> {
    draft.leaving.retain(|id| *id != previous.id);
    match draft.state.network(previous.id).cloned() {
        Some(stored) => {
            draft.keep(&stored.into());
            Ok(())
        }
        None => draft.create(Object::from(Network {
            meta: Meta::default(),
            subnets: vec![],
            ..previous.clone()
        })),
    }
}

/// Restores a secret or config. Its newer versions remain, but the restored services do not use
/// them.
fn restore_content<Id: ContentKind>(draft: &mut Draft<'_>, previous: &Content<Id>) {
    draft.attempt(Id::KIND, &previous.spec.name, |draft| {
        let Ok(stored) = Id::find(&draft.state, &previous.id.to_string()) else {
            let name = &previous.spec.name;
            if lacks_data(previous) || Id::by_name(&draft.state, name).is_some() {
                // Each service that needs this secret or config then fails with its own error.
                let warning = format!("{} {name} was removed, and cannot be restored", Id::KIND);
                draft.changes.warnings.push(warning);
                return Ok(());
            }
            return draft.create(Id::object(Arc::new(Content {
                meta: Meta::default(),
                ..previous.clone()
            })));
        };
        let old = Id::object(stored.clone());
        if stored.spec == previous.spec {
            draft.keep(&old);
            return Ok(());
        }
        let spec = previous.spec.clone();
        let changed = Content { spec, ..stored.without_data() };
        draft.update(Id::object(Arc::new(changed)))
    });
}

fn restore_service(
    draft: &mut Draft<'_>,
    spec: &ServiceSpec,
    credentials: Option<&ServiceCredentials>,
) -> Result<(), Error> {
    check_references(&draft.state, spec)?;
    let Some(stored) = draft.state.service_by_name(&spec.name).cloned() else {
        let id = ServiceId::generate(&mut draft.api.system.random());
        let status = || JobStatus::new(spec.schedule.as_ref(), draft.now);
        let registry_auth = credentials.map(|kept| reseal(&draft.state, kept, id));
        return draft.create(Object::from(Service {
            registry_auth: registry_auth.transpose()?.unwrap_or_default(),
            job_status: spec.mode.is_job().then(status),
            ..Service::new(id, spec.clone())
        }));
    };
    draft.check_member(&stored.spec.labels)?;
    check_change(&stored.spec, spec)?;
    let old = Object::from(stored.clone());
    let (mut restored, warnings) = rolled_back(&draft.state, &stored, spec.clone(), draft.now)?;
    if restored.spec == stored.spec && !has_paused_update(&stored) {
        draft.keep(&old);
        return Ok(());
    }
    draft.changes.warnings.extend(warnings);
    // The earlier credentials are only restored if the registry changes back. For the same
    // registry, the newer credentials are more likely to be valid.
    if let Some(kept) = credentials
        && registry(spec) != registry(&stored.spec)
    {
        restored.registry_auth = reseal(&draft.state, kept, stored.id)?;
    }
    draft.update(restored.into())
}

fn registry(spec: &ServiceSpec) -> Option<String> {
    match spec.task.container.image.value() {
        Ok(ImageName::Reference(name)) => Some(name.domain().to_owned()),
        Ok(ImageName::Id(_)) | Err(_) => None,
    }
}

/// Encrypts credentials again for the service `id`, because the encryption binds them to an ID.
fn reseal(state: &State, kept: &ServiceCredentials, id: ServiceId) -> Result<SecretBytes, Error> {
    let cluster = state.cluster().ok_or(Error::NotReady)?;
    let key = StoreKey::try_from(cluster.content_key.bytes()).map_err(Error::Seal)?;
    let json = key.open(&Service::registry_context(kept.service_id), kept.sealed.bytes());
    seal_credentials(&key, id, json.map_err(Error::Seal)?)
}
