//! Matches objects against Docker's list filters. `Filters::any` is true for a key without filter.

use store::{Kind, State};
use types::filter::Filters;
use types::{Labels, Node, NodeId, Service, Task};

use crate::{Error, NetworkView, key};

pub(crate) fn node_matches(filters: &Filters<'_>, node: &Node) -> bool {
    let no_labels = Labels::new();
    let description = node.description.as_ref();
    let engine_labels = description.map_or(&no_labels, |description| &description.engine_labels);
    filters.any("id", |value| node.id.as_str().starts_with(value))
        && filters.any("name", |value| node.hostname().starts_with(value))
        && filters.any("role", |value| value.eq_ignore_ascii_case(&node.spec.role.to_string()))
        && filters.labels("node.label", &node.spec.labels)
        && filters.labels("label", engine_labels)
}

pub(crate) fn service_matches(filters: &Filters<'_>, service: &Service) -> bool {
    let mode = service.spec.mode.as_str();
    filters.any("id", |value| service.id.as_str().starts_with(value))
        && filters.any("name", |value| service.spec.name.starts_with(value))
        && filters.any("mode", |value| value.eq_ignore_ascii_case(mode))
        && filters.labels("label", &service.spec.labels)
}

pub(crate) fn task_matches(filters: &Filters<'_>, state: &State, task: &Task) -> bool {
    let has_desired_state = |value: &str| {
        // `running` also matches the desired state `ready`. `complete` matches the tasks of jobs,
        // to which Docker gives this desired state.
        let is_meant_to_run = value.eq_ignore_ascii_case("running") && task.is_runnable();
        let is_job_to_complete =
            value.eq_ignore_ascii_case("complete") && task.is_meant_to_complete();
        is_meant_to_run
            || is_job_to_complete
            || value.eq_ignore_ascii_case(task.desired_state.as_str())
    };
    let is_on_node = |value: &str| task.node_id.is_some_and(|id| node_has_key(state, id, value));
    filters.any("id", |value| task.id.as_str().starts_with(value))
        && filters.any("name", |value| task.name().starts_with(value))
        && filters.any("node", is_on_node)
        && filters.any("desired-state", has_desired_state)
}

/// Whether `value` is an ID prefix or the hostname of the node.
fn node_has_key(state: &State, id: NodeId, value: &str) -> bool {
    let hostname = state.node(id).map(|node| node.hostname());
    id.as_str().starts_with(value)
        || hostname.is_some_and(|hostname| hostname.eq_ignore_ascii_case(value))
}

/// Fails if a task filter names a node that does not exist.
pub(crate) fn check_nodes(filters: &Filters<'_>, state: &State) -> Result<(), Error> {
    let names_a_node = |value: &str| state.nodes().any(|node| node_has_key(state, node.id, value));
    match filters.values("node").find(|value| !names_a_node(value)) {
        Some(missing) => Err(key::not_found(Kind::Node, missing)),
        None => Ok(()),
    }
}

pub(crate) fn network_matches(filters: &Filters<'_>, view: &NetworkView) -> bool {
    let candidate = selection::network::Candidate {
        network: &view.network,
        is_predefined: view.predefined,
        // The predefined networks are the only local ones that a manager lists.
        is_local: view.predefined,
        is_used: view.in_use,
    };
    candidate.matches(filters)
}

/// Whether the secret or config with this ID, name and labels matches.
pub(crate) fn content_matches(
    filters: &Filters<'_>,
    id: &str,
    name: &str,
    labels: &Labels,
) -> bool {
    filters.any("id", |value| id.starts_with(value))
        && filters.any("name", |value| name.starts_with(value))
        && filters.labels("label", labels)
}

#[cfg(test)]
mod tests;
