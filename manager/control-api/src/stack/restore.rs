//! Plans a rollback to the objects of an earlier deployment.

use std::collections::BTreeMap;
use std::sync::Arc;

use seal::StoreKey;
use store::{Exposure, Kind, Object, State};
use types::secret::Content;
use types::service::JobStatus;
use types::stack::ServiceCredentials;
use types::{Meta, Network, Service, ServiceId, ServiceSpec};
use volumes::Volumes;

use super::deploy::has_paused_update;
use super::draft::{Draft, positions_of};
use super::stopped::is_stopped;
use super::target::{RollbackGoal, Scope, lacks_data, select};
use super::{sequence, switch};
use crate::Error;
use crate::backup::check_shared_volumes;
use crate::content::ContentKind;
use crate::deployer::{Stage, restart_warning};
use crate::history::{check_references, kept_protections, rolled_back};
use crate::image::store_login;
use crate::service::{check_change, scale_warning, stack_services};

/// Adds the changes to the draft that restore a deployment.
pub(super) fn plan(draft: &mut Draft<'_>, goal: RollbackGoal) -> Result<(), Error> {
    let target = select(&draft.before, &draft.stack, goal)?.ok_or_else(|| no_target(draft))?;
    if is_stopped(&draft.before, &draft.stack) && draft.data_return.is_none() {
        let warning = "the stack was stopped for `rollback --data`, which this cancels: it starts \
                       with its data as it is";
        draft.changes.warnings.push(warning.to_owned());
    }
    draft.stage = Stage::Restored;
    draft.restored_deployment = target.origin;
    draft.changes.warnings.extend(target.warnings);
    let keeps_data = draft.data_return.is_none()
        && !Volumes::new(&draft.before).written_by_stack(&draft.stack).is_empty();
    let effect_on_data = if keeps_data { " Its data stays as it is." } else { "" };
    let earlier = &target.objects;
    let kept = kept_passwords(&draft.before, earlier);
    draft.changes.target = Some(target.description + effect_on_data + &kept);
    let networks = earlier.networks.iter().map(|network| (Kind::Network, &network.spec.name));
    let secrets = earlier.secrets.iter().map(|secret| (Kind::Secret, &secret.spec.name));
    let configs = earlier.configs.iter().map(|config| (Kind::Config, &config.spec.name));
    let services = earlier.services.iter().map(|service| (Kind::Service, &service.name));
    let exposures = exposures(draft, &earlier.services);
    // The secrets with the present passwords stay, even if the target lacks them.
    let routes = exposures.values().flat_map(|exposure| &exposure.routes);
    let passwords = routes.flat_map(|route| &route.auth);
    let listed = networks.chain(secrets).chain(configs).chain(services);
    let positions = positions_of(passwords.map(|name| (Kind::Secret, name)).chain(listed));
    // Services go first to release their ports. Other objects are in use until the end.
    draft.remove_services_except(&positions);
    for network in &earlier.networks {
        draft.attempt(Kind::Network, &network.spec.name, |draft| restore_network(draft, network));
    }
    for secret in &earlier.secrets {
        draft.attempt(Kind::Secret, &secret.spec.name, |draft| restore_content(draft, secret));
    }
    for config in &earlier.configs {
        draft.attempt(Kind::Config, &config.spec.name, |draft| restore_content(draft, config));
    }
    let restore = |draft: &mut Draft<'_>, spec: &ServiceSpec| {
        let credentials = earlier.credentials.iter().find(|entry| entry.service_name == spec.name);
        restore_service(draft, spec, &exposures[&spec.name], credentials)
    };
    for (spec, error) in draft.plan_services(&earlier.services, |spec| spec, restore) {
        draft.add_problem(Kind::Service, &spec.name, &error);
    }
    if target.scope == Scope::AllObjects {
        draft.remove_all_except(&positions);
    }
    // Only now do all services have their earlier mounts.
    let saved = draft.state.services().filter(|service| service.spec.backup().is_some());
    for service in saved {
        let conflict = check_shared_volumes(&draft.state, service).err();
        let was_valid = |old: &Arc<Service>| check_shared_volumes(&draft.before, old).is_ok();
        let added = conflict.filter(|_| draft.before.service(service.id).is_none_or(was_valid));
        draft.changes.warnings.extend(added.map(|error| error.to_string()));
    }
    sequence::skip(draft);
    switch::warn_of_stopped(draft);
    // A rollback without changes is not recorded, so a second one would not go further back.
    let has_removals = |own: &Exposure| own.removed_routes.len() + own.removed_ports.len() > 0;
    if draft.actions.is_empty() && exposures.values().any(has_removals) {
        draft.changes.warnings.push(format!(
            "no other setting differs, so no service changes: to go further back, select a \
             deployment of `swarmctl stack history {}` with --to",
            draft.stack
        ));
    }
    draft.sort_changes(&positions);
    Ok(())
}

/// The error for a stack that is unknown, or has no earlier deployment.
pub(super) fn no_target(draft: &Draft<'_>) -> Error {
    if draft.is_empty() {
        return Error::NoStack(draft.stack.clone());
    }
    let problem = "the stack has no earlier deployment: deploy a correction, or remove it with \
                   `swarmctl stack rm`. A stack of `docker stack deploy` has no history, but its \
                   services have `swarmctl service rollback`. `swarmctl volume trash` lists the \
                   saved copies of its volumes";
    Error::Precondition(problem.to_owned())
}

/// A sentence for each route whose passwords have changed since the `earlier` objects.
fn kept_passwords(state: &store::State, earlier: &types::stack::StackObjects) -> String {
    let changed = earlier.secrets.iter().filter(|secret| {
        state.secret(secret.id).is_some_and(|stored| stored.newest() > secret.newest())
    });
    let names = Vec::from_iter(changed.map(|secret| secret.spec.name.to_lowercase()));
    let routes = earlier.services.iter().flat_map(ServiceSpec::routes);
    let protected =
        routes.filter(|route| route.auth.as_ref().is_some_and(|own| names.contains(own)));
    protected.map(|route| format!(" Route {} keeps its present passwords.", route.name())).collect()
}

/// The routes and ports of each of the `earlier` services, by its name. Warns of what stays closed.
fn exposures(draft: &mut Draft<'_>, earlier: &[ServiceSpec]) -> BTreeMap<String, Exposure> {
    let state = &draft.before;
    let present = Vec::from_iter(stack_services(state, &draft.stack).map(Arc::as_ref));
    let restored = Vec::from_iter(earlier.iter().map(|spec| {
        state.service_by_name(&spec.name).map_or(spec, |stored| state.restored_spec(stored, spec))
    }));
    let mut by_name = BTreeMap::new();
    for (spec, exposure) in restored.iter().zip(state.exposure_after_rollback(&present, &restored))
    {
        draft.changes.warnings.extend(kept_protections(spec, &exposure));
        by_name.insert(spec.name.clone(), exposure);
    }
    by_name
}

/// Restores a network with its earlier ID, because the specs of services refer to that ID.
fn restore_network(draft: &mut Draft<'_>, earlier: &Network) -> Result<(), Error> {
    // If the network waits for its removal, that is canceled.
    draft.leaving_networks.retain(|id| *id != earlier.id);
    if let Some(stored) = draft.state.network(earlier.id).cloned() {
        draft.keep(&stored.into());
        return Ok(());
    }
    // Another network may have its subnets by now, so they are allocated again.
    let mut recreated = Network { meta: Meta::default(), subnets: vec![], ..earlier.clone() };
    // The swarm may have been encrypted since then.
    crate::network::apply_defaults(&draft.state, &mut recreated.spec);
    draft.create(Object::from(recreated))
}

/// Restores a secret or config. Its newer versions remain, but the services do not use them.
fn restore_content<Id: ContentKind>(
    draft: &mut Draft<'_>,
    earlier: &Content<Id>,
) -> Result<(), Error> {
    let Ok(stored) = Id::find(&draft.state, &earlier.id.to_string()) else {
        let name = &earlier.spec.name;
        let is_name_taken = Id::by_name(&draft.state, name).is_some();
        if lacks_data(earlier) || is_name_taken {
            // Each service that needs this secret or config then fails with its own error.
            let warning = format!("{} {name} was removed, and cannot be restored", Id::KIND);
            draft.changes.warnings.push(warning);
            return Ok(());
        }
        let recreated = Content { meta: Meta::default(), ..earlier.clone() };
        return draft.create(Id::object(Arc::new(recreated)));
    };
    if stored.spec == earlier.spec {
        draft.keep(&Id::object(stored));
        return Ok(());
    }
    // The store keeps the data of existing versions, so the update can omit it.
    let changed = Content { spec: earlier.spec.clone(), ..stored.without_data() };
    draft.update(Id::object(Arc::new(changed)))
}

fn restore_service(
    draft: &mut Draft<'_>,
    spec: &ServiceSpec,
    exposure: &Exposure,
    credentials: Option<&ServiceCredentials>,
) -> Result<(), Error> {
    let mut confined = spec.clone();
    draft.api.confine_earlier(&draft.before, &draft.stack, &mut confined);
    let mut protected = confined.clone();
    exposure.apply_to(&mut protected);
    check_references(&draft.state, &protected)?;
    let Some(stored) = draft.state.service_by_name(&spec.name).cloned() else {
        let id = ServiceId::generate(&mut draft.api.system.random());
        let mut service = Service::new(id, protected);
        service.is_turned_off = switch::is_turned_off(&draft.before, &draft.stack);
        service.job_status =
            spec.mode.is_job().then(|| JobStatus::new(spec.schedule.as_ref(), draft.now));
        restore_login(&draft.state, &mut service, spec, credentials)?;
        return draft.create(service.into());
    };
    draft.check_ownership(&stored.spec.labels)?;
    check_change(&stored.spec, spec)?;
    // The history only knows the spec without a deployer's labels as one that has worked.
    let target = if spec.task == stored.spec.task { &confined } else { spec };
    let mut base = Service::clone(&stored);
    // The working version has received the secrets of the meantime, but returned data only knows
    // the passwords of its own time.
    if draft.data_return.is_some()
        && draft.state.restored_spec(&stored, target) != target
        && let Some(working) = &mut base.previous_spec
    {
        Arc::make_mut(&mut working.task).container.secrets.clone_from(&spec.task.container.secrets);
    }
    let (mut restored, warnings) = rolled_back(&draft.state, &base, target, exposure, draft.now)?;
    draft.api.confine_earlier(&draft.before, &draft.stack, &mut restored.spec);
    draft.changes.warnings.extend(warnings);
    draft.changes.warnings.extend(scale_warning(&stored.spec, &restored.spec));
    if restored.spec == stored.spec && !has_paused_update(&stored) {
        draft.keep(&stored.into());
        return Ok(());
    }
    if draft.api.confinement().is_some() {
        draft.changes.warnings.extend(restart_warning(&stored));
    }
    restore_login(&draft.state, &mut restored, spec, credentials)?;
    draft.update(restored.into())
}

/// Returns the login of an earlier spec to a service, unless that has one for the same registry,
/// which is newer and more likely to be valid.
fn restore_login(
    state: &State,
    service: &mut Service,
    spec: &ServiceSpec,
    earlier: Option<&ServiceCredentials>,
) -> Result<(), Error> {
    let present = spec.task.container.image.reference().and_then(|image| service.logins.get(image));
    let (None, Some(earlier)) = (present, earlier) else { return Ok(()) };
    // The encryption binds a login to the ID of its service, which may have changed.
    let cluster = state.cluster().ok_or(Error::NotReady)?;
    let key = StoreKey::try_from(cluster.content_key.bytes()).map_err(Error::Seal)?;
    let context = Service::registry_context(earlier.service_id);
    let json = key.open(&context, earlier.sealed.bytes()).map_err(Error::Seal)?;
    store_login(&key, service, spec, json)
}
