//! The key `network_mode: service:NAME` in a stack with Compose's rules. NAME is the *sidecar*.

use std::sync::Arc;

use types::stack::ComposeOptions;

use crate::project::Project;
use crate::service::Service;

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
