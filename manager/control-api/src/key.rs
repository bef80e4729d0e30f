//! Looks up objects by a key from the user: full ID, then exact name, then unique ID prefix.

use std::sync::Arc;

use store::{Kind, State};
use types::id::SHORT_ID_LEN;
use types::task_key::CANDIDATE_SUFFIX;
use types::trial::Side;
use types::{
    Config, ConfigId, Network, NetworkId, Node, NodeId, Secret, SecretId, Service, ServiceId, Task,
    TaskId,
};

use crate::Error;

/// Returns a node. The key `"self"` selects `self_id`, the node that handles the request.
pub(crate) fn node<'a>(
    state: &'a State,
    key: &str,
    self_id: NodeId,
) -> Result<&'a Arc<Node>, Error> {
    if key == "self" {
        return state.node(self_id).ok_or_else(|| not_found(Kind::Node, key));
    }
    if let Some(node) = key.parse::<NodeId>().ok().and_then(|id| state.node(id)) {
        return Ok(node);
    }
    let named = state.nodes().filter(|node| {
        node.description
            .as_ref()
            .is_some_and(|description| description.hostname.eq_ignore_ascii_case(key))
    });
    if let Some(node) = single_match(named, Kind::Node, key)? {
        return Ok(node);
    }
    by_prefix(state.nodes(), |node| node.id.as_str(), Kind::Node, key)
}

pub(crate) fn service<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Service>, Error> {
    let by_id = key.parse::<ServiceId>().ok().and_then(|id| state.service(id));
    match by_id.or_else(|| state.service_by_name(key)) {
        Some(service) => Ok(service),
        None => by_prefix(state.services(), |service| service.id.as_str(), Kind::Service, key),
    }
}

pub(crate) fn secret<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Secret>, Error> {
    let by_id = key.parse::<SecretId>().ok().and_then(|id| state.secret(id));
    match by_id.or_else(|| state.secret_by_name(key)) {
        Some(secret) => Ok(secret),
        None => by_prefix(state.secrets(), |object| object.id.as_str(), Kind::Secret, key),
    }
}

pub(crate) fn config<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Config>, Error> {
    let by_id = key.parse::<ConfigId>().ok().and_then(|id| state.config(id));
    match by_id.or_else(|| state.config_by_name(key)) {
        Some(config) => Ok(config),
        None => by_prefix(state.configs(), |object| object.id.as_str(), Kind::Config, key),
    }
}

/// Returns a network. Predefined networks are not stored and therefore not found.
pub(crate) fn network<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Network>, Error> {
    let by_id = key.parse::<NetworkId>().ok().and_then(|id| state.network(id));
    match by_id.or_else(|| state.network_by_name(key)) {
        Some(network) => Ok(network),
        None => by_prefix(state.networks(), |network| network.id.as_str(), Kind::Network, key),
    }
}

/// Returns a task by ID, by `service.slot` or `service.node`, or by ID prefix.
///
/// All tasks of a slot have the same name, which selects the live one: the task that is meant to
/// run. Without exactly one, several tasks are ambiguous. Containers without a service are omitted.
pub(crate) fn task<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Task>, Error> {
    let exact = key.parse::<TaskId>().ok().and_then(|id| state.task(id));
    if let Some(task) = exact.filter(|task| !task.is_local()).or_else(|| task_in_trial(state, key))
    {
        return Ok(task);
    }
    let service = key.rsplit_once('.').and_then(|(name, _)| state.service_by_name(name));
    if let Some(service) = service {
        let named: Vec<_> = state
            .tasks_of_service(service.id)
            .filter(|task| task.name().eq_ignore_ascii_case(key))
            .collect();
        let mut live = named.iter().filter(|task| task.is_runnable());
        if let (Some(task), None) = (live.next(), live.next()) {
            return Ok(task);
        }
        if let Some(task) = single_match(named.into_iter(), Kind::Task, key)? {
            return Ok(task);
        }
    }
    let tasks = state.tasks().filter(|task| !task.is_local());
    by_prefix(tasks, |task| task.id.as_str(), Kind::Task, key)
}

/// The task that `web.1` or `web.1.candidate` selects while `web` has an open trial: the live task
/// of that side, or else its newest.
pub(crate) fn task_in_trial<'a>(state: &'a State, key: &str) -> Option<&'a Arc<Task>> {
    let (name, side) = match key.strip_suffix(CANDIDATE_SUFFIX) {
        Some(name) => (name, Side::Candidate),
        None => (key, Side::Stable),
    };
    let service = state.service_by_name(name.rsplit_once('.')?.0)?;
    service.open_trial()?;
    state
        .tasks_of_service(service.id)
        .filter(|task| service.side(task) == side && task.name().eq_ignore_ascii_case(name))
        .max_by_key(|task| (task.is_runnable(), task.meta.creation()))
}

/// Finds a task by the full or short ID of its container. Shorter prefixes are not accepted,
/// because a name such as `db` is also valid hexadecimal.
pub(crate) fn task_of_container<'a>(state: &'a State, key: &str) -> Result<&'a Arc<Task>, Error> {
    if key.len() < SHORT_ID_LEN {
        return Err(not_found(Kind::Task, key));
    }
    let tasks = state.tasks().filter(|task| !task.is_local());
    // The ID of a container is a digest of the ID of its task.
    let found = tasks.filter(|task| oci::Digest::of_task(task.id).hex().starts_with(key));
    single_match(found, Kind::Task, key)?.ok_or_else(|| not_found(Kind::Task, key))
}

fn by_prefix<'a, T>(
    all: impl Iterator<Item = &'a Arc<T>>,
    id: impl Fn(&T) -> &str,
    kind: Kind,
    key: &str,
) -> Result<&'a Arc<T>, Error> {
    if key.is_empty() {
        // Every ID starts with an empty key. The message shows that key as two quotes.
        return Err(not_found(kind, "\"\""));
    }
    single_match(all.filter(|object| id(object).starts_with(key)), kind, key)?
        .ok_or_else(|| not_found(kind, key))
}

/// The only match. `None` without a match, and an error for several ones.
pub(crate) fn single_match<T>(
    mut matches: impl Iterator<Item = T>,
    kind: Kind,
    key: &str,
) -> Result<Option<T>, Error> {
    let first = matches.next();
    match matches.count() {
        0 => Ok(first),
        more => Err(Error::Ambiguous { kind, key: key.to_owned(), count: more + 1 }),
    }
}

pub(crate) fn not_found(kind: Kind, key: &str) -> Error {
    Error::NotFound { kind, key: key.to_owned() }
}

#[cfg(test)]
mod tests;
