//! Autoscaling: the number of replicas follows the processor use or the requests of a service.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{TaskId, Timestamp, cpus, duration};

/// Interval at which nodes report the load of tasks.
pub const REPORT_PERIOD: Duration = Duration::from_secs(2);

const MIN_DEFAULT: u64 = 1;
const COOLDOWN_DEFAULT: Duration = Duration::from_mins(5);
const COOLDOWN_MAX: Duration = Duration::from_hours(24);
/// The smallest target: 0.001 CPUs or requests per second, in billionths.
const TARGET_MIN: u64 = 1_000_000;

/// The limits for the number of replicas, and the load per task that the user requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Autoscale {
    pub min: u64,
    pub max: u64,
    /// Target for each task, in billionths of a CPU; 0 if there is none.
    pub nano_cpus: u64,
    /// Target for each task, in billionths of a request per second; 0 if there is none.
    pub nano_rps: u64,
    /// Time for which fewer replicas must have been enough before the service shrinks.
    pub cooldown: Duration,
}

impl Autoscale {
    /// Parses `min=2,max=20,cpu=0.5,cooldown=5m`.
    pub fn parse(text: &str) -> Result<Self, String> {
        const SYNTAX_ERROR: &str = "it must have max and cpu or rps, and can have min and \
                                    cooldown, each once, such as min=2,max=20,cpu=0.5,cooldown=5m";
        let mut min_text = None;
        let mut max_text = None;
        let mut cpu_text = None;
        let mut rps_text = None;
        let mut cooldown_text = None;
        for option in text.split(',') {
            let (key, value) = option.split_once('=').ok_or(SYNTAX_ERROR)?;
            let setting = match key.trim() {
                "min" => &mut min_text,
                "max" => &mut max_text,
                "cpu" => &mut cpu_text,
                "rps" => &mut rps_text,
                "cooldown" => &mut cooldown_text,
                _ => return Err(SYNTAX_ERROR.to_owned()),
            };
            if setting.replace(value.trim()).is_some() {
                return Err(SYNTAX_ERROR.to_owned());
            }
        }
        let parse_count = |key: &str, value: &str, lowest: u64| {
            let count = value.parse().ok().filter(|count| *count >= lowest);
            count.ok_or_else(|| format!("{key} must be a whole number of at least {lowest}"))
        };
        let min = min_text.map_or(Ok(MIN_DEFAULT), |text| parse_count("min", text, 1))?;
        if cpu_text.is_none() && rps_text.is_none() {
            return Err(SYNTAX_ERROR.to_owned());
        }
        let max = parse_count("max", max_text.ok_or(SYNTAX_ERROR)?, min)?;
        // Requests per second are stored in billionths too, so they use the parser for CPUs.
        let parse_target =
            |text: &str| cpus::nano_cpus(text).ok().filter(|nanos| *nanos >= TARGET_MIN);
        let nano_rps = rps_text
            .map_or(Some(0), parse_target)
            .ok_or("rps must be a number of requests per second of at least 0.001, such as 200")?;
        let nano_cpus = cpu_text
            .map_or(Some(0), parse_target)
            .ok_or("cpu must be a number of CPUs of at least 0.001, such as 0.5")?;
        let cooldown = cooldown_text
            .map_or(Some(COOLDOWN_DEFAULT), |text| duration::parse(text).ok())
            .filter(|time| *time <= COOLDOWN_MAX)
            .ok_or("cooldown must be a duration of at most 24h, such as 5m")?;
        Ok(Self { min, max, nano_cpus, nano_rps, cooldown })
    }

    /// Clamps a number of replicas to the limits.
    #[must_use]
    pub fn limit(&self, replicas: u64) -> u64 {
        replicas.min(self.max).max(self.min)
    }
}

/// The explanation for users of why the autoscaler has chosen the present number of replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Scaling {
    /// Time of the last change of the number. The store sets it.
    pub since: Timestamp,
    pub reason: String,
    /// Why the service may have too few or too many tasks; stored as an empty text without one.
    pub problem: String,
}

/// The average processor use of a task since its previous report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskLoad {
    pub task: TaskId,
    pub nano_cpus: u64,
    /// Time at which the leader received the report, by its own clock.
    pub received_at: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_defaults_and_limits() {
        let expected = Autoscale {
            min: 1,
            max: 20,
            nano_cpus: 500_000_000,
            nano_rps: 0,
            cooldown: COOLDOWN_DEFAULT,
        };
        for text in ["max=20,cpu=0.5", "cpu = .5, min=1, max=20, cooldown=300s"] {
            assert_eq!(Autoscale::parse(text), Ok(expected), "{text}");
        }
        for (text, error_start) in [
            ("true", "it must have"),
            ("max=2", "it must have"),
            ("max=2,max=3,cpu=1", "it must have"),
            ("max=2,cpu=1,memory=1g", "it must have"),
            ("min=0,max=2,cpu=1", "min must"),
            ("min=3,max=2,cpu=1", "max must"),
            ("max=2,cpu=0", "cpu must"),
            ("max=2,cpu=50%", "cpu must"),
            ("max=2,cpu=1,cooldown=25h", "cooldown must"),
        ] {
            let problem = Autoscale::parse(text).unwrap_err();
            assert!(problem.starts_with(error_start), "{text}: {problem}");
        }
    }
}
