//! Plans a deployment: networks, secrets and configs first, then the services that use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use seal::Plain;
use store::{Kind, Object, State};
use types::{ConfigId, Network, NetworkSpec, SecretId, Service, ServiceId, ServiceSpec};

use super::draft::Draft;
use super::inputs::{Inputs, ServiceInput, problem_of};
use crate::image::seal_credentials;
use crate::plan::fields;
use crate::{Error, ObjectProblem, network, validate};

pub(super) fn plan(draft: &mut Draft<'_>, inputs: &Inputs) -> Result<(), Error> {
    draft.problems.clone_from(&inputs.problems);
    if inputs.prune {
        // Old services are removed first, because new services may publish the same ports.
        draft.remove_services_except(&inputs.names);
    }
    for spec in &inputs.networks {
        draft.attempt(Kind::Network, &spec.name, |draft| deploy_network(draft, spec));
    }
    for (spec, plain) in &inputs.secrets {
        draft.content::<SecretId>(spec, plain.as_ref(), &inputs.vault);
    }
    for (spec, plain) in &inputs.configs {
        draft.content::<ConfigId>(spec, plain.as_ref(), &inputs.vault);
    }
    deploy_services(draft, inputs);
    if inputs.prune {
        draft.remove_all_except(&inputs.names);
    }
    draft.sort(&inputs.names);
    Ok(())
}

fn deploy_network(draft: &mut Draft<'_>, spec: &NetworkSpec) -> Result<(), Error> {
    let Some(stored) = draft.state.network_by_name(&spec.name).cloned() else {
        let (network, warnings) = draft.api.new_network(&draft.state, spec.clone())?;
        draft.changes.warnings.extend(warnings);
        return draft.create(network.into());
    };
    draft.check_member(&stored.spec.labels)?;
    let mut spec = spec.clone();
    network::apply_defaults(&draft.state, &mut spec);
    // Only labels may change, so they are left out of the comparison.
    let labels = std::mem::replace(&mut spec.labels, stored.spec.labels.clone());
    let old = Object::from(stored.clone());
    if spec != stored.spec {
        let new = Object::from(Network { spec, ..Network::clone(&stored) });
        let fields = fields::changes(Some(&old), &new, &draft.state)
            .into_iter()
            .map(|change| {
                let [old, new] = [change.old, change.new]
                    .map(|value| value.unwrap_or_else(|| "not set".to_owned()));
                format!("{} is {old}, and {new} in the files", change.field)
            })
            .collect::<Vec<_>>()
            .join("; ");
        return Err(Error::Precondition(format!(
            "the settings of an existing network cannot change ({fields}): use another name for the \
             network, or remove the stack first"
        )));
    }
    // A network that waits for its removal is used again, and stays.
    draft.leaving.retain(|id| *id != stored.id);
    if labels == stored.spec.labels {
        draft.keep(&old);
        return Ok(());
    }
    let mut changed = Network::clone(&stored);
    changed.spec.labels = labels;
    draft.update(changed.into())
}

/// Plans the services. If a service only misses an object because that object is invalid, this is
/// not reported again, and only the ports of the service are checked.
fn deploy_services(draft: &mut Draft<'_>, inputs: &Inputs) {
    let failed = draft.attempt_all(
        &inputs.services,
        |service| &service.spec,
        |draft, service| deploy_service(draft, inputs, service),
    );
    let failed_names = failed.iter().map(|(service, _)| (Kind::Service, service.spec.name.clone()));
    let reported_names = draft.problems.iter().map(|problem| (problem.kind, problem.name.clone()));
    let invalid: BTreeSet<_> = failed_names.chain(reported_names).collect();
    for (service, error) in failed {
        let problem = match &error {
            Error::NotFound { kind, key } if invalid.contains(&(*kind, key.clone())) => {
                port_problem(&draft.state, &service.spec)
            }
            Error::NoNetwork { key } if invalid.contains(&(Kind::Network, key.clone())) => {
                port_problem(&draft.state, &service.spec)
            }
            error => Some(service_problem(&draft.state, &service.spec, error)),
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
    let mut dependencies = spec.depends_on.iter();
    let restarts = dependencies
        .any(|dependency| dependency.restart && draft.replaced.contains(&dependency.service));
    let task = Arc::make_mut(&mut spec.task);
    input.image.apply(task, stored.as_ref().map(|stored| &stored.spec));
    draft.select_versions(&mut task.container);
    draft.changes.warnings.extend(validate::warnings(&spec));
    draft.changes.warnings.extend(crate::route::check::plaintext_warning(&draft.state, &spec));
    let Some(stored) = stored else {
        let mut service = draft.api.new_service(&draft.state, spec)?;
        if let Some(json) = &input.credentials {
            service.registry_auth =
                seal_credentials(inputs.vault.key()?, service.id, json.clone())?;
        }
        return draft.create(service.into());
    };
    draft.check_member(&stored.spec.labels)?;
    let base = if restarts { stored.restarted() } else { Service::clone(&stored) };
    // `force_update` counts restarts. The compose files lack it, so the stored count is kept.
    Arc::make_mut(&mut spec.task).force_update = base.spec.task.force_update;
    let mut changed = draft.api.with_new_spec(&draft.state, &base, spec)?;
    if restarts && changed.spec == base.spec {
        // Only a dependency has changed. The restart repeats a job, but resumes no paused update.
        changed = Service { job_status: stored.updated_job(&base.spec, draft.now), ..base };
    }
    if let Some(json) = &input.credentials
        && !has_credentials(inputs, &stored, json)?
    {
        changed.registry_auth = seal_credentials(inputs.vault.key()?, stored.id, json.clone())?;
    }
    let old = Object::from(stored.clone());
    if changed.spec == stored.spec
        && changed.scaling == stored.scaling
        && changed.registry_auth == stored.registry_auth
        && !has_paused_update(&stored)
    {
        draft.keep(&old);
        return Ok(());
    }
    if !changed.spec.task.is_same_work(&stored.spec.task) {
        draft.replaced.insert(stored.spec.name.clone());
    }
    draft.update(changed.into())
}

/// True if the service has a paused update, which writing the same spec again resumes. A paused
/// trial (canary deployment) does not count, because only a promotion resumes it.
pub(super) fn has_paused_update(service: &Service) -> bool {
    service.trial.is_none() && service.is_paused()
}

fn has_credentials(inputs: &Inputs, service: &Service, json: &Plain) -> Result<bool, Error> {
    if service.registry_auth.is_empty() {
        return Ok(false);
    }
    let context = Service::registry_context(service.id);
    let stored_json = inputs.vault.key()?.open(&context, service.registry_auth.bytes());
    Ok(stored_json.map_err(Error::Seal)? == *json)
}

/// The problem of a service, with the field that causes it.
fn service_problem(state: &State, spec: &ServiceSpec, error: &Error) -> ObjectProblem {
    let mut problem = problem_of(Kind::Service, &spec.name, String::new(), error.to_string());
    match error {
        Error::Invalid(invalid) => problem.field.clone_from(&invalid.field),
        Error::NotFound { kind, key } => {
            let field = match kind {
                Kind::Secret => "ContainerSpec.Secrets",
                Kind::Config => "ContainerSpec.Configs",
                Kind::Network => "Networks",
                Kind::Service => "DependsOn",
                Kind::Node | Kind::Task | Kind::Cluster | Kind::Stack | Kind::Certificate => "",
            };
            field.clone_into(&mut problem.field);
            problem.value.clone_from(key);
        }
        Error::NoNetwork { key } => {
            "Networks".clone_into(&mut problem.field);
            problem.value.clone_from(key);
        }
        _ => return port_problem(state, spec).unwrap_or(problem),
    }
    problem
}

/// The first port that cannot be published.
fn port_problem(state: &State, spec: &ServiceSpec) -> Option<ObjectProblem> {
    let stored = state.service_by_name(&spec.name);
    let id = stored.map_or(ServiceId::MIN, |stored| stored.id);
    let mut ports = spec.endpoint.ports.iter().enumerate();
    ports.find_map(|(index, port)| {
        let mut only_this_port = ServiceSpec::default();
        only_this_port.endpoint.ports = vec![port.clone()];
        let (_, reason) = state.check_service(id, &only_this_port).err()?;
        let field = format!("EndpointSpec.Ports[{index}]");
        Some(ObjectProblem {
            value: port.published_port.to_string(),
            ..problem_of(Kind::Service, &spec.name, field, reason)
        })
    })
}
