//! Plans a deployment: networks, secrets and configs first, then the services that use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{Kind, Object};
use types::change_plan::FieldChange;
use types::network::PublishedPort;
use types::stack::STACK_LABEL;
use types::{ConfigId, Network, NetworkSpec, SecretId, Service, ServiceId, ServiceSpec, schedule};

use super::draft::Draft;
use super::inputs::{Inputs, ServiceInput, UNKNOWN_FIELD, problem_of};
use super::{defaults, rules, sequence, sources, stopped, switch};
use crate::image::{forget_unused_logins, store_login};
use crate::plan::fields;
use crate::{Error, ObjectProblem, network, validate};

/// Adds the changes that the request in `inputs` needs to the draft. An invalid object is recorded
/// there as a problem, so that the user gets all problems at once.
pub(super) fn plan(draft: &mut Draft<'_>, inputs: &Inputs) -> Result<(), Error> {
    stopped::check_not_stopped(&draft.before, &draft.stack)?;
    rules::check_request(draft, inputs)?;
    draft.problems.clone_from(&inputs.problems);
    if inputs.prune {
        // Old services are removed first, because new services may publish the same ports.
        draft.remove_services_except(&inputs.positions);
    }
    for spec in &inputs.networks {
        draft.attempt(Kind::Network, &spec.name, |draft| deploy_network(draft, spec));
    }
    for (spec, data) in &inputs.secrets {
        draft.attempt(Kind::Secret, &spec.name, |draft| {
            draft.deploy_content::<SecretId>(spec, data.as_ref(), &inputs.vault, &inputs.services)
        });
    }
    for (spec, data) in &inputs.configs {
        draft.attempt(Kind::Config, &spec.name, |draft| {
            draft.deploy_content::<ConfigId>(spec, data.as_ref(), &inputs.vault, &inputs.services)
        });
    }
    deploy_services(draft, inputs);
    if inputs.prune {
        draft.remove_all_except(&inputs.positions);
    }
    rules::check_conversions(draft);
    sources::plan(draft, inputs)?;
    super::sets::describe_new(draft);
    sequence::queue(draft);
    switch::check_sequence(draft)?;
    switch::warn_of_stopped(draft);
    draft.sort_changes(&inputs.positions);
    Ok(())
}

fn deploy_network(draft: &mut Draft<'_>, spec: &NetworkSpec) -> Result<(), Error> {
    let Some(stored) = draft.state.network_by_name(&spec.name).cloned() else {
        let (network, warnings) = draft.api.new_network(&draft.state, spec.clone())?;
        draft.changes.warnings.extend(warnings);
        return draft.create(network.into());
    };
    draft.check_ownership(&stored.spec.labels)?;
    let mut spec = spec.clone();
    network::apply_defaults(&draft.state, &mut spec);
    // Only labels may change, so they are left out of the comparison.
    let labels = std::mem::replace(&mut spec.labels, stored.spec.labels.clone());
    let old = Object::from(stored.clone());
    if spec != stored.spec {
        let new = Object::from(Network { spec, ..Network::clone(&stored) });
        let changes = fields::field_changes(Some(&old), &new, &draft.state);
        let differences = changes.iter().map(describe_difference).collect::<Vec<_>>().join("; ");
        return Err(Error::Precondition(format!(
            "the settings of an existing network cannot change ({differences}): use another name \
             for the network, or remove the stack first"
        )));
    }
    // A network that waits for its removal is used again, and stays.
    draft.leaving_networks.retain(|id| *id != stored.id);
    if labels == stored.spec.labels {
        draft.keep(&old);
        return Ok(());
    }
    let mut changed = Network::clone(&stored);
    changed.spec.labels = labels;
    draft.update(changed.into())
}

fn describe_difference(change: &FieldChange) -> String {
    let [old, new] = [&change.old, &change.new].map(|value| value.as_deref().unwrap_or("not set"));
    format!("{} is {old}, and {new} in the files", change.field)
}

/// Plans the services. If one fails because an object that it uses is invalid, that is not reported
/// again. Its ports are still checked, so that the user learns of their conflicts at once.
fn deploy_services(draft: &mut Draft<'_>, inputs: &Inputs) {
    let failed = draft.plan_services(
        &inputs.services,
        |service| &service.spec,
        |draft, service| deploy_service(draft, inputs, service),
    );
    let failed_names = failed.iter().map(|(service, _)| (Kind::Service, service.spec.name.clone()));
    let reported_names = draft.problems.iter().map(|problem| (problem.kind, problem.name.clone()));
    let invalid: BTreeSet<_> = failed_names.chain(reported_names).collect();
    for (service, error) in failed {
        let uses_invalid_object = match &error {
            Error::NotFound { kind, key } => invalid.contains(&(*kind, key.clone())),
            Error::NoNetwork { key } => invalid.contains(&(Kind::Network, key.clone())),
            _ => false,
        };
        let problem = if uses_invalid_object {
            port_problem(draft, inputs, &service.spec)
        } else {
            Some(service_problem(draft, inputs, &service.spec, &error))
        };
        draft.problems.extend(problem);
    }
}

fn deploy_service(
    draft: &mut Draft<'_>,
    inputs: &Inputs,
    input: &ServiceInput,
) -> Result<(), Error> {
    let mut spec = input.spec.clone();
    let stored = draft.state.service_by_name(&spec.name).cloned();
    let needs_restart = spec.depends_on.iter().any(|dependency| {
        dependency.restart && draft.replaced_services.contains(&dependency.service)
    });
    let task = Arc::make_mut(&mut spec.task);
    input.image.apply(task, stored.as_ref().map(|stored| &stored.spec));
    draft.select_versions(&mut task.container);
    // `force_update` counts restarts. The compose files lack it, so the stored count is kept.
    task.force_update = stored.as_ref().map_or(task.force_update, |old| old.spec.task.force_update);
    let old = stored.as_ref().map(|stored| &stored.spec);
    let warning = draft.api.keep_volumes(&mut spec, old, |spec| {
        let mut of_docker = stored.iter().filter(|_| !spec.task.rules().sends_paths());
        of_docker.all(|stored| draft.api.replaces_tasks(&draft.state, stored, spec))
    });
    draft.changes.warnings.extend(warning.filter(|_| !inputs.may_lack_images));
    super::unnamed::schedule_backups(&mut spec);
    defaults::select_orders(draft, &mut spec, stored.as_deref(), input.defaults);
    let known = old.map(validate::warnings).unwrap_or_default();
    let added = validate::warnings(&spec).into_iter().filter(|warning| !known.contains(warning));
    draft.changes.warnings.extend(added);
    crate::backup::note_paths(old, &mut spec);
    draft.changes.warnings.extend(crate::backup::omission_warnings(old, &spec));
    draft.changes.warnings.extend(crate::route::check::plaintext_warning(&draft.state, &spec));
    let Some(stored) = stored else {
        let mut service = draft.api.new_service(&draft.state, spec)?;
        if let Some(json) = &input.credentials {
            store_login(inputs.vault.key()?, &mut service, &input.spec, json.clone())?;
        }
        service.is_turned_off = switch::is_turned_off(&draft.before, &draft.stack);
        return draft.create(defaults::with_return(service, None, input.defaults).into());
    };
    draft.check_ownership(&stored.spec.labels)?;
    keep_schedule(&stored.spec, &mut spec);
    let present = if needs_restart { stored.restarted() } else { Service::clone(&stored) };
    Arc::make_mut(&mut spec.task).force_update = present.spec.task.force_update;
    let mut changed =
        draft.api.with_new_spec(&draft.state, &present, spec, Service::with_deployed_spec)?;
    crate::service::dependencies::check_existence(&draft.state, &changed.spec, &[])?;
    if needs_restart && changed.spec == present.spec {
        // Only a dependency has changed. `with_new_spec` would resume a paused update, so the
        // restarted service is used directly. If it is a job, the restart repeats it.
        changed = Service { job_status: stored.updated_job(&present.spec, draft.now), ..present };
    }
    if let Some(json) = &input.credentials {
        store_login(inputs.vault.key()?, &mut changed, &input.spec, json.clone())?;
    }
    if changed.spec != stored.spec {
        draft.changes.warnings.extend(crate::service::trial_warning(&stored, &changed));
    }
    let is_unchanged = changed.spec == stored.spec
        && changed.scaling == stored.scaling
        && changed.logins == stored.logins;
    if is_unchanged && !has_paused_update(&stored) {
        draft.keep(&stored.into());
        return Ok(());
    }
    forget_unused_logins(&draft.state, &mut changed);
    // A change of only the placement does not restart dependent services.
    if !changed.spec.task.is_same_work(&stored.spec.task) {
        draft.replaced_services.insert(stored.spec.name.clone());
    }
    draft.update(defaults::with_return(changed, Some(&stored), input.defaults).into())
}

/// Files only end a schedule if they empty or remove its label. So a schedule stays that a user has
/// set by hand, or whose label Docker's CLI does not read.
fn keep_schedule(stored: &ServiceSpec, spec: &mut ServiceSpec) {
    let has_label = |spec: &ServiceSpec| spec.labels.contains_key(schedule::LABEL);
    let ends =
        schedule::expression(&spec.labels).is_none() && (has_label(stored) || has_label(spec));
    if spec.schedule.is_none() && !ends {
        spec.schedule.clone_from(&stored.schedule);
    }
}

/// True if the service has a paused update, which writing the same spec again resumes. A paused
/// trial (canary deployment) does not count, because only a promotion resumes it.
pub(super) fn has_paused_update(service: &Service) -> bool {
    service.trial.is_none() && service.is_paused()
}

/// The problem of a service, with the field that causes it.
fn service_problem(
    draft: &Draft<'_>,
    inputs: &Inputs,
    spec: &ServiceSpec,
    error: &Error,
) -> ObjectProblem {
    let text = error.to_string();
    let in_field = |field: &str, value: &str| ObjectProblem {
        value: value.to_owned(),
        ..problem_of(Kind::Service, &spec.name, field, &text)
    };
    match error {
        Error::Invalid(invalid) => problem_of(Kind::Service, &spec.name, &invalid.field, &text),
        Error::NotFound { kind: Kind::Secret, key } => in_field("ContainerSpec.Secrets", key),
        Error::NotFound { kind: Kind::Config, key } => in_field("ContainerSpec.Configs", key),
        Error::NotFound { kind: Kind::Service, key } => in_field("DependsOn", key),
        Error::NotFound { kind: Kind::Network, key } | Error::NoNetwork { key } => {
            in_field("Networks", key)
        }
        Error::NotFound { key, .. } => in_field(UNKNOWN_FIELD, key),
        _ => port_problem(draft, inputs, spec)
            .unwrap_or_else(|| problem_of(Kind::Service, &spec.name, UNKNOWN_FIELD, &text)),
    }
}

/// The first port that cannot be published.
fn port_problem(draft: &Draft<'_>, inputs: &Inputs, spec: &ServiceSpec) -> Option<ObjectProblem> {
    let state = &draft.state;
    // A service does not conflict with its own ports. A new one gets an ID that no service has.
    let id = state.service_by_name(&spec.name).map_or(ServiceId::MIN, |stored| stored.id);
    spec.endpoint.ports.iter().enumerate().find_map(|(index, port)| {
        let mut only_this_port = ServiceSpec::default();
        only_this_port.endpoint.ports = vec![port.clone()];
        let advice = rules::route_advice(spec, port);
        if advice.is_some() {
            // The service's own routes also occupy the port.
            only_this_port.name.clone_from(&spec.name);
            only_this_port.labels.clone_from(&spec.labels);
        }
        let (_refusal, message) = state
            .check_service(id, &only_this_port)
            .and_then(|()| state.check_route_conflicts(id, &only_this_port))
            .err()?;
        let field = format!("EndpointSpec.Ports[{index}]");
        let remedies = rename_advice(draft, inputs, spec, port).into_iter().chain(advice);
        Some(ObjectProblem {
            value: port.published_port.to_string(),
            advice: remedies.reduce(|first, second| format!("{first}\n{second}")),
            ..problem_of(Kind::Service, &spec.name, &field, &message)
        })
    })
}

/// A renamed directory or service conflicts with its former self. Another port would then start a
/// second copy.
fn rename_advice(
    draft: &Draft<'_>,
    inputs: &Inputs,
    new: &ServiceSpec,
    port: &PublishedPort,
) -> Option<String> {
    let state = &draft.before;
    let mut holders = state.allocations().port_holders(port.protocol, port.published_port);
    holders.find_map(|(id, _mode)| {
        let old = &state.service(id)?.spec;
        let stack = old.labels.get(STACK_LABEL)?;
        if *stack == draft.stack {
            let is_listed =
                inputs.positions.contains_key(&(Kind::Service, old.name.to_lowercase()));
            return (!is_listed && !inputs.prune)
                .then(|| format!("If {} replaces {}, deploy with --prune.", new.name, old.name));
        }
        let is_first = state.services_of_stack(&draft.stack).next().is_none();
        let has_same_key = old.name.strip_prefix(stack.as_str())?
            == new.name.strip_prefix(draft.stack.as_str())?;
        (is_first && has_same_key && draft.api.check_own_stack(stack).is_ok()).then(|| {
            format!("If these files belong to stack {stack}, run `swarmctl deploy {stack}`.")
        })
    })
}
