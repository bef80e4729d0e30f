//! Differences between two specs, with the field names of Docker's JSON.

use serde::Serialize;
use serde_json::Value;
use store::{Object, State};
use types::change_plan::{FieldChange, differences};
use types::secret::ContentSpec;
use types::{NetworkId, NetworkSpec, NodeSpec, ServiceSpec};

pub(crate) const REPLICAS_FIELD: &str = "Mode.Replicated.Replicas";
pub(crate) const ROUTE_FIELD: &str = "Labels.swarm.route";

/// The fields that differ. Without `old`, the object is new and is compared with the defaults.
pub(crate) fn field_changes(old: Option<&Object>, new: &Object, state: &State) -> Vec<FieldChange> {
    let mut old_json = old.map_or_else(|| default_spec_json(new), spec_json);
    let mut new_json = spec_json(new);
    name_networks(&mut old_json, state);
    name_networks(&mut new_json, state);
    let mut changes = differences(&old_json, &new_json);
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
