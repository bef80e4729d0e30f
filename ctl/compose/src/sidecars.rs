//! The key `network_mode: service:NAME` in a stack with Compose's rules. NAME is the *sidecar*.

use std::sync::Arc;

use types::dependency::Dependency;
use types::stack::ComposeOptions;

use crate::fields::Fields;
use crate::project::Project;
use crate::service::Service;

/// Whether the key names a service.
pub(crate) fn is_requested(fields: &mut Fields) -> bool {
    let mode = fields.get("network_mode").and_then(|item| item.node.text());
    mode.is_some_and(|mode| mode.starts_with("service:"))
}

/// Makes a service wait for its sidecar, and reports the keys that only the sidecar can have.
pub(crate) fn adapt_service(fields: &mut Fields, service: &mut Service) {
    let Some(sidecar) = service.local.network_of.clone() else { return };
    if let Some(item) = fields.get_unless_ignored("ports") {
        item.error(format_args!("the service uses the network of {sidecar:?}: publish them there"));
    }
    for key in ["hostname", "domainname", "dns", "dns_search", "dns_opt", "extra_hosts"] {
        fields.warn_if_set(
            key,
            &format!("the service uses the network of {sidecar:?}: set it there"),
        );
    }
    // As in Docker Compose, an update of the sidecar also replaces this service.
    let dependencies = &mut service.spec.depends_on;
    match dependencies.iter_mut().find(|dependency| dependency.service == sidecar) {
        Some(dependency) => {
            dependency.restart = true;
            dependency.required = true;
        }
        None => {
            dependencies.push(Dependency { service: sidecar, restart: true, ..Default::default() });
        }
    }
}

/// Names the sidecar in the spec of each service that has one, and marks that sidecar. If it has a
/// sidecar itself, the last one of the chain owns the namespace.
pub(crate) fn adapt_project(project: &mut Project) {
    let indexes = project.service_indexes();
    for guest in 0..project.services.len() {
        // Missing services and cycles have been reported as dependencies.
        let next = |index: &usize| {
            indexes.get(project.services[*index].local.network_of.as_ref()?).copied()
        };
        let chain = std::iter::successors(next(&guest), next);
        let Some(owner) = chain.take(indexes.len()).last() else { continue };
        let name = project.service_name(&project.services[owner].name);
        options_of(&mut project.services[guest]).network_of = Some(name);
        options_of(&mut project.services[owner]).is_sidecar = true;
    }
}

fn options_of(service: &mut Service) -> &mut ComposeOptions {
    Arc::make_mut(&mut service.spec.task).compose.get_or_insert_default()
}
