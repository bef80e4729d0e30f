//! Dependencies between services, which delay the start of tasks.

use serde::{Deserialize, Serialize};

/// A service that must reach `condition` before the tasks of another one, the dependent, start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Dependency {
    /// Name of the service to wait for.
    pub service: String,
    pub condition: DependencyCondition,
    /// Whether an update of the awaited service also replaces the tasks of the dependent one.
    pub restart: bool,
    /// If false, the dependent goes ahead when the other service is missing or has failed.
    pub required: bool,
}

impl Default for Dependency {
    fn default() -> Self {
        Self {
            service: String::new(),
            condition: DependencyCondition::default(),
            restart: false,
            required: true,
        }
    }
}

/// The state that a dependency must reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DependencyCondition {
    /// One of its tasks runs.
    #[default]
    Started,
    /// The health check of a running task has succeeded.
    Healthy,
    /// All of its tasks have completed.
    Completed,
}
