//! The use of a machine's processors, memory and disk, now and in the last two days.

use std::time::Duration;

use crate::Timestamp;

/// Time between two samples in the history of a node.
pub const SAMPLE_PERIOD: Duration = Duration::from_mins(1);
/// How far the history of a node reaches back.
pub const HISTORY_PERIOD: Duration = Duration::from_hours(48);

/// An amount of memory or disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    pub used_bytes: u64,
    pub total_bytes: u64,
}

/// A measurement of a whole machine, including the programs outside of containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineCounters {
    pub cpus: u64,
    /// The time since the boot in which processors have worked, in the kernel's clock ticks.
    pub busy_ticks: u64,
    /// The same including their idle time.
    pub total_ticks: u64,
    /// Cached files do not count as used.
    pub memory: Fill,
    /// The file system of the containers. As in `df`, the total lacks the reserve of root.
    pub disk: Fill,
}

impl MachineCounters {
    /// The use between an `earlier` measurement and this one.
    #[must_use]
    pub fn usage_since(&self, earlier: &Self) -> MachineUsage {
        let total = self.total_ticks.saturating_sub(earlier.total_ticks);
        let busy = self.busy_ticks.saturating_sub(earlier.busy_ticks).min(total);
        let total_milli_cpus = self.cpus.saturating_mul(1000);
        MachineUsage {
            milli_cpus: total_milli_cpus.saturating_mul(busy) / total.max(1),
            total_milli_cpus,
            memory: self.memory,
            disk: self.disk,
        }
    }
}

/// The use of a whole machine in some period. Memory and disk are those at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineUsage {
    /// The mean number of busy processors, in thousandths.
    pub milli_cpus: u64,
    pub total_milli_cpus: u64,
    pub memory: Fill,
    pub disk: Fill,
}

/// The usage of services on one node in some period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceUsage {
    pub cpu_millis: u64,
    /// At the end of the period.
    pub memory_bytes: u64,
    /// The requests that the node's proxy has answered, wherever the tasks run.
    pub requests: u64,
    /// The requests with a status of 500 or more.
    pub errors: u64,
}

impl ServiceUsage {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            requests: self.requests.saturating_add(other.requests),
            errors: self.errors.saturating_add(other.errors),
        }
    }
}

/// One minute in the history of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageSample {
    /// The end of the period: a full minute of the node's clock.
    pub time: Timestamp,
    /// The length of the period. The first one after the start of a daemon is less than a minute.
    pub elapsed: Duration,
    pub machine: MachineUsage,
    /// The sum of the selected services.
    pub services: ServiceUsage,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_processors_follow_from_two_measurements() {
        let counters = |(busy_ticks, total_ticks)| MachineCounters {
            cpus: 4,
            busy_ticks,
            total_ticks,
            ..MachineCounters::default()
        };
        for (case, earlier, later, expected) in [
            ("a quarter", (100, 1000), (200, 1400), 1000),
            ("no time has passed", (100, 1000), (100, 1000), 0),
            ("a reboot", (100, 1000), (5, 10), 0),
            ("the kernel has corrected the idle time", (100, 1000), (200, 1050), 4000),
        ] {
            let usage = counters(later).usage_since(&counters(earlier));
            assert_eq!(usage.milli_cpus, expected, "{case}");
        }
    }
}
