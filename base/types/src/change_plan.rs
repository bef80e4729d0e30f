//! The result of a dry run: the effects that a change would have.

use serde::{Deserialize, Serialize};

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
    /// Warnings about valid but unusual settings.
    pub warnings: Vec<String>,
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
