//! The key `network_mode: service:NAME` in a stack with Compose's rules. NAME is the *sidecar*.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::stack::ComposeOptions;
use yaml::{Map, Node, Value};

use crate::context::Context;
use crate::project::Project;
use crate::service::Service;

/// Replaces `container:NAME` with `service:KEY` if that service has the `container_name` NAME. Tasks
/// have other names than their containers under Compose.
pub(crate) fn without_container_names(context: &Context, mut tree: Node) -> Node {
    if context.is_compose_stack()
        && let Value::Map(root) = &mut tree.value
        && let Some(Node { value: Value::Map(services), .. }) = root.get_mut("services")
    {
        resolve_container_names(services);
    }
    tree
}

fn resolve_container_names(services: &mut Map) {
    let named = services.iter().filter_map(|(key, service)| {
        let name = service.get("container_name")?.text()?;
        Some((format!("container:{name}"), format!("service:{key}")))
    });
    let modes = BTreeMap::from_iter(named);
    for service in services.values_mut() {
        if let Value::Map(keys) = &mut service.value
            && let Some(Node { value: Value::Text(mode), .. }) = keys.get_mut("network_mode")
            && let Some(resolved) = modes.get(mode)
        {
            mode.clone_from(resolved);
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
