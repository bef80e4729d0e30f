//! Differences between two specs, with the field names of Docker's JSON.

use serde::Serialize;
use serde_json::Value;
use store::{Object, State};
use types::change_plan::FieldChange;
use types::secret::ContentSpec;
use types::{NetworkId, NetworkSpec, NodeSpec, ServiceSpec};

/// Fields with a duration in nanoseconds.
const DURATIONS: &[&str] = &[
    "Delay",
    "Interval",
    "Monitor",
    "StartInterval",
    "StartPeriod",
    "StopDelay",
    "StopGracePeriod",
    "Timeout",
    "Window",
];

/// The fields that differ. Without `old`, the object is new and is compared with the defaults.
pub(crate) fn changes(old: Option<&Object>, new: &Object, state: &State) -> Vec<FieldChange> {
    let is_new = old.is_none();
    let mut old = old.map_or_else(|| default_spec_json(new), spec_json);
    let mut new = spec_json(new);
    name_networks(&mut old, state);
    name_networks(&mut new, state);
    let mut changes = vec![];
    compare("", &old, &new, &mut changes);
    if is_new {
        changes.retain(|change| change.new.is_some());
        changes.iter_mut().for_each(|change| change.old = None);
    }
    changes
}

fn spec_json(object: &Object) -> Value {
    match object {
        Object::Node(node) => json(&node.spec),
        Object::Service(service) => json(&service.spec),
        Object::Secret(secret) => with_version(&secret.spec, secret.newest()),
        Object::Config(config) => with_version(&config.spec, config.newest()),
        Object::Network(network) => json(&network.spec),
        Object::Task(_) | Object::Cluster(_) | Object::Stack(_) | Object::Certificate(_) => {
            Value::Null
        }
    }
}

fn default_spec_json(object: &Object) -> Value {
    match object {
        Object::Node(_) => json(&NodeSpec::default()),
        Object::Service(_) => json(&ServiceSpec::default()),
        Object::Secret(_) | Object::Config(_) => json(&ContentSpec::default()),
        Object::Network(_) => json(&NetworkSpec::default()),
        Object::Task(_) | Object::Cluster(_) | Object::Stack(_) | Object::Certificate(_) => {
            Value::Null
        }
    }
}

fn json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("specs can be serialized")
}

/// The spec with the number of its newest version, which shows new content without revealing it.
fn with_version(spec: &ContentSpec, newest: u64) -> Value {
    let mut value = json(spec);
    value["Version"] = newest.into();
    value
}

/// Replaces the IDs of networks by names.
fn name_networks(value: &mut Value, state: &State) {
    match value {
        Value::String(text) => {
            let id = text.parse::<NetworkId>().ok();
            if let Some(network) = id.and_then(|id| state.network(id)) {
                text.clone_from(&network.spec.name);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| name_networks(item, state)),
        Value::Object(fields) => fields.values_mut().for_each(|field| name_networks(field, state)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Appends the differences below `path`, such as `UpdateConfig.Order`, to `changes`.
fn compare(path: &str, old: &Value, new: &Value, changes: &mut Vec<FieldChange>) {
    if old == new {
        return;
    }
    match (old, new) {
        (Value::Object(before), Value::Object(after)) => {
            let removed = before.keys().filter(|key| !after.contains_key(*key));
            for key in after.keys().chain(removed) {
                let inner = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                let [old, new] = [old, new].map(|object| object.get(key).unwrap_or(&Value::Null));
                compare(&inner, old, new, changes);
            }
        }
        // A new JSON object is compared with an empty one, so that each field is listed by itself.
        (Value::Null, Value::Object(_)) => {
            compare(path, &Value::Object(serde_json::Map::new()), new, changes);
        }
        (Value::Array(before), Value::Array(after)) => {
            let removed: Vec<_> = before.iter().filter(|item| !after.contains(item)).collect();
            let added: Vec<_> = after.iter().filter(|item| !before.contains(item)).collect();
            match (&removed[..], &added[..]) {
                // Only the order or the number of equal entries differs.
                ([], []) => changes.push(change(path, Some(old), Some(new))),
                // An entry was changed, such as the version of a secret.
                ([old @ Value::Object(_)], [new @ Value::Object(_)]) => {
                    compare(path, old, new, changes);
                }
                (removed, added) => {
                    changes.extend(removed.iter().map(|item| change(path, Some(item), None)));
                    changes.extend(added.iter().map(|item| change(path, None, Some(item))));
                }
            }
        }
        _ => changes.push(change(path, Some(old), Some(new))),
    }
}

fn change(path: &str, old: Option<&Value>, new: Option<&Value>) -> FieldChange {
    let text = |value: &Value| match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Number(nanos) if is_duration(path) => {
            let time = std::time::Duration::from_nanos(nanos.as_u64()?);
            Some(format!("{time:?}"))
        }
        other => Some(other.to_string()),
    };
    FieldChange { field: path.to_owned(), old: old.and_then(text), new: new.and_then(text) }
}

fn is_duration(path: &str) -> bool {
    let name = path.rsplit('.').next().unwrap_or(path);
    DURATIONS.contains(&name)
}
