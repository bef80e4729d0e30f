//! Schedules of jobs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Labels, Timestamp};

/// The label with which a Compose file sets [`Schedule::expression`].
pub const LABEL: &str = "swarm.schedule";
/// The labels for all fields of a [`Schedule`], in the order of these fields.
pub const LABELS: [&str; 4] =
    [LABEL, "swarm.schedule-timezone", "swarm.schedule-overlap", "swarm.schedule-window"];

/// The value of [`LABEL`], unless it is empty.
#[must_use]
pub fn expression(labels: &Labels) -> Option<&str> {
    labels.get(LABEL).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// The default of [`Schedule::window`].
pub const WINDOW_DEFAULT: Duration = Duration::from_secs(3600);

/// When the runs of a job start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Schedule {
    /// A cron expression: minute, hour, day of month, month, day of week.
    pub expression: String,
    /// Name in the IANA time zone database. The stored format has an empty text for UTC.
    pub timezone: String,
    pub overlap: Overlap,
    /// How late a run may start, for example after an outage of the leader, before it is skipped.
    #[serde(with = "crate::duration")]
    pub window: Duration,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            expression: String::new(),
            timezone: String::new(),
            overlap: Overlap::default(),
            window: WINDOW_DEFAULT,
        }
    }
}

/// Consecutive times of a schedule, for each of which a run was started or skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Series {
    pub first: Timestamp,
    pub last: Timestamp,
}

impl Series {
    #[must_use]
    pub fn contains(self, time: Timestamp) -> bool {
        (self.first..=self.last).contains(&time)
    }
}

/// The behavior when a run is due while the previous one has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Forbid,
    /// Both run at the same time.
    Allow,
    /// The previous run is stopped.
    Replace,
}
