//! The health status and the results of health checks that `docker inspect` shows.

use std::collections::VecDeque;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use types::Timestamp;

/// Health of a container. The daemon does not keep it across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Health {
    pub status: HealthStatus,
    /// Number of consecutive failures.
    pub failing_streak: u32,
    /// The latest few results, the oldest first.
    pub log: VecDeque<HealthResult>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum HealthStatus {
    #[default]
    Starting,
    Healthy,
    Unhealthy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthResult {
    pub start: Timestamp,
    pub end: Timestamp,
    /// As in Docker, -1 if the check has timed out or could not be started.
    pub exit_code: i32,
    /// It has a default, because `json::convert` treats an empty text as a missing field.
    #[serde(default)]
    pub output: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_without_output_can_be_read() {
        let result = HealthResult {
            start: Timestamp::now(),
            end: Timestamp::now(),
            exit_code: 0,
            output: String::new(),
        };
        let json = serde_json::to_value(&result).unwrap();
        assert_eq!(crate::json::convert::<HealthResult>(json).unwrap(), result);
    }
}
