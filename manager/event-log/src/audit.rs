//! Audit events of changes: which user has changed which fields.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;
use store::{Change, Object};
use types::stack::STACK_LABEL;
use types::{Author, Cluster, Event, EventKind, Timestamp};

use crate::changes::action_of;

/// Maximum number of fields or volumes that one attribute of an event lists.
const LISTED_MAX: usize = 20;

/// The audit event of a change that a user has requested. It contains names of fields, but only
/// the values of [`public_values`]: an environment variable can be a password.
pub(crate) fn audit_event(change: &Change, author: &Author, now: Timestamp) -> Event {
    let object = change.object();
    let changed = match (&change.old, &change.new) {
        (Some(Object::Service(old)), Some(Object::Service(new))) if old.spec == new.spec => {
            // Requests that leave the spec unchanged can still advance a trial or rebalance tasks.
            let trial = (old.trial != new.trial).then(|| "Trial".to_owned());
            let rebalancing =
                (old.rebalancing != new.rebalancing).then(|| "Rebalancing".to_owned());
            [trial, rebalancing].into_iter().flatten().collect()
        }
        (Some(old), Some(new)) => changed_fields(&spec(old), &spec(new)),
        _ => vec![],
    };
    let stack = object.as_service().and_then(|service| service.spec.labels.get(STACK_LABEL));
    let mut event = Event::of_cluster(now, EventKind::Audit, action_of(change), object.id().text());
    if let (Some(old), Some(new)) = (&change.old, &change.new) {
        let pairs = public_values(old).into_iter().zip(public_values(new));
        for ((name, old), (_, new)) in pairs.filter(|(old, new)| old != new) {
            event = event.with(&format!("{name}.old"), old).with(&format!("{name}.new"), new);
        }
    }
    event
        .with("type", object.id().kind())
        .with("name", changed_access(change).unwrap_or_else(|| name(object)))
        .with("stack", stack.cloned().unwrap_or_default())
        .with("changed", changed.join(", "))
        .with("restores", restored_deployment(change).unwrap_or_default())
        .with("abandoned", abandoned_volumes(change).join(", "))
        .with("moved", moved_volumes(change).join(", "))
        .by(author)
}

/// The settings of an object that cannot be secret, with their names.
fn public_values(object: &Object) -> Vec<(&'static str, String)> {
    match object {
        Object::Service(service) => {
            let replicas = service.spec.mode.replicas().map(|count| count.to_string());
            let image = service.spec.task.container.image.to_string();
            vec![("image", image), ("replicas", replicas.unwrap_or_default())]
        }
        Object::Node(node) => vec![
            ("availability", node.spec.availability.to_string()),
            ("role", node.spec.role.to_string()),
        ],
        _ => vec![],
    }
}

/// The name of the client, join token or registry that a change adds, renews or removes.
fn changed_access(change: &Change) -> Option<String> {
    let names = |Cluster { access, .. }: &Cluster| {
        let clients = access.clients.values().map(|client| ("client", client.name.clone()));
        let tokens = access.join_tokens.keys().map(|name| ("token", name.clone()));
        let registries = access.registries.keys().map(|name| ("registry", name.clone()));
        clients.chain(tokens).chain(registries).collect::<BTreeSet<_>>()
    };
    let (old, new) = cluster_update(change)?;
    let mut clients = new.access.clients.iter();
    let renewed = clients
        .find(|(id, client)| old.access.clients.get(*id).is_some_and(|earlier| earlier != *client));
    if let Some((_, client)) = renewed {
        return Some(client.name.clone());
    }
    let old = names(old);
    let new = names(new);
    // The creation of one can also remove others that have expired.
    new.difference(&old).chain(old.difference(&new)).next().map(|(_, name)| name.clone())
}

/// The number of the deployment to which a service returns, if the change is a rollback.
fn restored_deployment(change: &Change) -> Option<String> {
    let old = change.old.as_ref()?.as_service()?.present_deployment();
    let new = change.new.as_ref()?.as_service()?.present_deployment();
    new.restores.filter(|_| new.number != old.number).map(|number| number.to_string())
}

/// The cluster object before and after a change, if the change updates it.
pub(crate) fn cluster_update(change: &Change) -> Option<(&Cluster, &Cluster)> {
    match (&change.old, &change.new) {
        (Some(Object::Cluster(old)), Some(Object::Cluster(new))) => Some((&**old, &**new)),
        _ => None,
    }
}

/// The volumes of removed nodes whose loss a user accepts with this change, as `HOSTNAME:VOLUME`.
fn abandoned_volumes(change: &Change) -> Vec<String> {
    let Some((old, new)) = cluster_update(change) else { return vec![] };
    let abandoned = old.lost_volumes.iter().filter(|lost| !new.lost_volumes.contains(lost));
    let names = abandoned.map(|lost| format!("{}:{}", lost.hostname, lost.name));
    names.take(LISTED_MAX).collect()
}

/// The volumes whose move a change starts, as `VOLUME:TARGET_NODE_ID`.
fn moved_volumes(change: &Change) -> Vec<String> {
    let Some((old, new)) = cluster_update(change) else { return vec![] };
    // A new move is appended to the list.
    let started = new.volume_moves.iter().skip(old.volume_moves.len());
    let names = started
        .flat_map(|moving| moving.volumes.iter().map(move |name| format!("{name}:{}", moving.to)));
    names.take(LISTED_MAX).collect()
}

/// The name of an object. That of the cluster is empty, so [`Event::with`] omits it.
fn name(object: &Object) -> String {
    match object {
        Object::Node(node) => node.hostname(),
        Object::Service(service) => service.spec.name.clone(),
        Object::Task(task) => task.name(),
        Object::Cluster(_) => String::new(),
        Object::Secret(secret) => secret.spec.name.clone(),
        Object::Config(config) => config.spec.name.clone(),
        Object::Network(network) => network.spec.name.clone(),
        Object::Certificate(certificate) => certificate.host.clone(),
        Object::Stack(stack) => stack.name.clone(),
    }
}

/// The settings of an object, with the field names of Docker's API; null if that is not possible.
fn spec(object: &Object) -> Value {
    fn json(spec: &impl Serialize) -> Value {
        serde_json::to_value(spec).unwrap_or_default()
    }
    match object {
        Object::Node(node) => json(&node.spec),
        Object::Service(service) => json(&service.spec),
        Object::Task(_) | Object::Stack(_) | Object::Certificate(_) => Value::Null,
        Object::Cluster(cluster) => json(&cluster.spec),
        Object::Secret(secret) => json(&secret.spec),
        Object::Config(config) => json(&config.spec),
        Object::Network(network) => json(&network.spec),
    }
}

/// Paths of the fields that differ, such as `TaskTemplate.ContainerSpec.Env`.
fn changed_fields(old: &Value, new: &Value) -> Vec<String> {
    let mut fields = vec![];
    collect_differences(None, old, new, &mut fields);
    fields.truncate(LISTED_MAX);
    fields
}

fn collect_differences(path: Option<&str>, old: &Value, new: &Value, fields: &mut Vec<String>) {
    if old == new {
        return;
    }
    let (Value::Object(old), Value::Object(new)) = (old, new) else {
        fields.push(path.unwrap_or_default().to_owned());
        return;
    };
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    for name in new.keys().chain(removed) {
        let field = path.map_or_else(|| name.clone(), |parent| format!("{parent}.{name}"));
        let old_value = old.get(name).unwrap_or(&Value::Null);
        let new_value = new.get(name).unwrap_or(&Value::Null);
        collect_differences(Some(&field), old_value, new_value, fields);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{Service, ServiceId, ServiceSpec};

    use super::*;

    #[test]
    fn only_public_values_are_recorded() {
        let old = Service::new(ServiceId::from_number(1), ServiceSpec::default());
        let mut new = old.clone();
        new.spec.name = "web".to_owned();
        let task = Arc::make_mut(&mut new.spec.task);
        task.container.env = vec!["PASSWORD=hunter2".to_owned()];
        new.spec.mode = types::service::ServiceMode::Replicated { replicas: 7 };
        let change = Change { old: Some(old.into()), new: Some(new.into()) };
        let author = Author {
            user: "client ci".to_owned(),
            origin: "192.0.2.1:5".to_owned(),
            certificate: "c1".to_owned(),
            request: "UpdateService".to_owned(),
        };
        let text = audit_event(&change, &author, Timestamp(1)).to_string();
        let expected = "certificate=\"c1\" changed=\"Name, TaskTemplate.ContainerSpec.Env, \
            Mode.Replicated.Replicas\" \
            name=\"web\" origin=\"192.0.2.1:5\" replicas.new=\"7\" replicas.old=\"1\" \
            request=\"UpdateService\" type=\"service\" \
            user=\"client ci\"";
        assert!(text.ends_with(expected), "{text}");
    }
}
