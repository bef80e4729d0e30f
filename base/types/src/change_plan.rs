//! The result of a dry run: the effects that a change would have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::NodeId;
use crate::risk::Risk;
use crate::stack::saving::SavePlan;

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

/// Lists that only have a meaning as a whole, because they are the words of a command.
const COMMAND_FIELDS: &[&str] = &["Args", "Command", "Test"];

/// The effects of a change on objects and tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChangePlan {
    /// The affected objects, in the order in which the change handles them.
    pub objects: Vec<ObjectPlan>,
    /// Tasks that would stop, start or wait, sorted by name.
    pub tasks: Vec<TaskPlan>,
    /// Number of tasks of the affected services that would continue to run.
    pub kept_tasks: u64,
    /// Warnings about valid but unusual settings. They repeat no risk and no objection.
    pub warnings: Vec<String>,
    #[serde(default)]
    pub risks: Vec<Risk>,
    /// The reasons why tasks that the change stops should keep running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objections: Vec<Objection>,
    /// In a deployment, a sentence about the nodes of each set that gets new members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_sets: Vec<String>,
    /// In a deployment, sentences about the node of a new stack, and about the paths that it creates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placement: Vec<String>,
    /// In the rollback of a stack, a sentence that names its target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// In a deployment, the node that has or gets the volume of each path beside the file.
    #[serde(skip)]
    pub volume_nodes: BTreeMap<String, NodeId>,
    /// In a deployment that is not stored yet, the data to save before it.
    #[serde(skip)]
    pub saving: Option<SavePlan>,
}

/// A reason why a task should not stop on purpose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Objection {
    pub kind: ObjectionKind,
    /// The name of the task's service.
    pub service: String,
    /// A sentence that names the task or its service.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObjectionKind {
    /// Another member of its set is down, or has only just started.
    MemberDown,
    /// It is a running migration, or such a migration depends on it.
    Migration,
    /// Its service would have nowhere to run.
    NoNode,
    /// Together with the other stops of the change, it would cost its set the majority.
    Majority,
}

impl ChangePlan {
    /// The names of the services that exist after the change.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        let services = self.objects.iter().filter(|object| object.is_service());
        services.filter(|object| object.effect != ObjectEffect::Remove).map(|object| &*object.name)
    }

    /// The texts of the warnings, and then those of the risks.
    #[must_use]
    pub fn warnings_and_risks(&self) -> Vec<String> {
        self.warnings.iter().cloned().chain(self.risks.iter().map(Risk::to_string)).collect()
    }

    /// Whether the plan is for a node, or for a move between nodes, which changes no object. These do
    /// not wait for all objections as updates do.
    #[must_use]
    pub fn is_of_node(&self) -> bool {
        self.objects.is_empty() || self.objects.iter().any(ObjectPlan::is_node)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ObjectPlan {
    /// The type of the object, such as `service`.
    pub kind: String,
    pub name: String,
    pub effect: ObjectEffect,
    /// Fields whose value would change. For a new object, all fields that have a value.
    pub fields: Vec<FieldChange>,
}

impl ObjectPlan {
    #[must_use]
    pub fn is_service(&self) -> bool {
        self.kind == "service"
    }

    #[must_use]
    pub fn is_node(&self) -> bool {
        self.kind == "node"
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectEffect {
    /// Nothing would change.
    #[default]
    Keep,
    Create,
    Update,
    Remove,
}

/// A field with its old and new value. An added or removed entry of a list has only one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FieldChange {
    /// Path of the field in Docker's JSON, such as `TaskTemplate.ContainerSpec.Image`.
    pub field: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

/// The effect on a task. In the JSON output, absent values are empty texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskPlan {
    /// Name of the task, such as `web.1`.
    pub name: String,
    pub effect: TaskEffect,
    /// Hostname of its node; empty if it has none.
    pub node: String,
    /// Why no node can run it; empty if it does not wait.
    pub reason: String,
}

/// Tasks with the same name are listed in the order of these variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskEffect {
    #[default]
    Stop,
    Start,
    /// It would be created, but could not be scheduled.
    Wait,
}

/// The fields that differ between two specs in Docker's JSON.
#[must_use]
pub fn differences(old: &Value, new: &Value) -> Vec<FieldChange> {
    let mut changes = vec![];
    compare("", old, new, &mut changes);
    changes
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
        (Value::Array(old_items), Value::Array(new_items)) if !is_one_of(path, COMMAND_FIELDS) => {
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
        Value::Number(nanos) if is_one_of(path, DURATION_FIELDS) => {
            Some(format!("{:?}", std::time::Duration::from_nanos(nanos.as_u64()?)))
        }
        other => Some(other.to_string()),
    };
    FieldChange { field: path.to_owned(), old: old.and_then(text), new: new.and_then(text) }
}

fn is_one_of(path: &str, names: &[&str]) -> bool {
    names.contains(&path.rsplit('.').next().unwrap_or(path))
}
