//! Differences between two specs, with the field names of Docker's JSON.

use serde::Serialize;
use serde_json::Value;
use store::{Object, State};
use types::change_plan::FieldChange;
use types::secret::ContentSpec;
use types::{NetworkId, NetworkSpec, NodeSpec, ServiceSpec};

/// Fields with a duration in nanoseconds.
const DURATION_FIELDS: &[&str] = &[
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
pub(crate) fn field_changes(old: Option<&Object>, new: &Object, state: &State) -> Vec<FieldChange> {
    let mut old_json = old.map_or_else(|| default_spec_json(new), spec_json);
    let mut new_json = spec_json(new);
    name_networks(&mut old_json, state);
    name_networks(&mut new_json, state);
    let mut changes = vec![];
    compare("", &old_json, &new_json, &mut changes);
    // A new object only lists what it sets, without the defaults as old values.
    if old.is_none() {
        changes.retain(|change| change.new.is_some());
        for change in &mut changes {
            change.old = None;
        }
    }
    changes
}

/// The spec of an object as JSON; null for the kinds that plans do not list.
fn spec_json(object: &Object) -> Value {
    match object {
        Object::Node(node) => json(&node.spec),
        Object::Service(service) => json(&service.spec),
        Object::Secret(secret) => content_json(&secret.spec, secret.newest()),
        Object::Config(config) => content_json(&config.spec, config.newest()),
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
fn content_json(spec: &ContentSpec, newest: u64) -> Value {
    let mut value = json(spec);
    value["Version"] = newest.into();
    value
}

/// Replaces the IDs of networks by names. IDs are unique, so this need not know their fields.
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
        (Value::Object(old_fields), Value::Object(new_fields)) => {
            let removed = old_fields.keys().filter(|key| !new_fields.contains_key(*key));
            for key in new_fields.keys().chain(removed) {
                let field_path =
                    if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                // Indexing yields null for a missing field.
                compare(&field_path, &old[key], &new[key], changes);
            }
        }
        // A new JSON object is compared with an empty one, so that each field is listed by itself.
        (Value::Null, Value::Object(_)) => {
            compare(path, &Value::Object(serde_json::Map::new()), new, changes);
        }
        (Value::Array(old_items), Value::Array(new_items)) => {
            let removed: Vec<_> =
                old_items.iter().filter(|item| !new_items.contains(item)).collect();
            let added: Vec<_> = new_items.iter().filter(|item| !old_items.contains(item)).collect();
            match (&removed[..], &added[..]) {
                // Only the order or the number of equal entries differs.
                ([], []) => changes.push(field_change(path, Some(old), Some(new))),
                // One removed and one added object count as a changed entry, such as a secret.
                ([old_item @ Value::Object(_)], [new_item @ Value::Object(_)]) => {
                    compare(path, old_item, new_item, changes);
                }
                _ => {
                    changes.extend(removed.iter().map(|item| field_change(path, Some(item), None)));
                    changes.extend(added.iter().map(|item| field_change(path, None, Some(item))));
                }
            }
        }
        _ => changes.push(field_change(path, Some(old), Some(new))),
    }
}

fn field_change(path: &str, old: Option<&Value>, new: Option<&Value>) -> FieldChange {
    let text = |value: &Value| match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Number(nanos) if is_duration(path) => {
            Some(format!("{:?}", std::time::Duration::from_nanos(nanos.as_u64()?)))
        }
        other => Some(other.to_string()),
    };
    FieldChange { field: path.to_owned(), old: old.and_then(text), new: new.and_then(text) }
}

fn is_duration(path: &str) -> bool {
    let name = path.rsplit('.').next().unwrap_or(path);
    DURATION_FIELDS.contains(&name)
}
