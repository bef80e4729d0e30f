//! The resource usage of a container, in the form from which clients compute rates.

use std::sync::LazyLock;

use proto::containers::ContainerStatistics;
use serde::Serialize;
use serde_json::{Value, json};
use types::Timestamp;

use super::{Empty, is_default, time};
use crate::version::Version;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Start of this machine, in nanoseconds since 1970.
static BOOTED_AT: LazyLock<u64> = LazyLock::new(|| {
    let uptime = u64::try_from(rustix::system::sysinfo().uptime).unwrap_or_default();
    Timestamp::now().0.saturating_sub(uptime.saturating_mul(NANOS_PER_SECOND))
});

/// One sample, with Docker's field names. Those that start with `pre` are from the previous one.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Statistics {
    name: String,
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    os_type: Option<&'static str>,
    #[serde(serialize_with = "time")]
    read: Timestamp,
    #[serde(serialize_with = "time")]
    preread: Timestamp,
    pids_stats: Pids,
    blkio_stats: BlockIo,
    // The next two fields are for Windows, and stay empty.
    num_procs: u32,
    storage_stats: Empty,
    cpu_stats: Cpu,
    precpu_stats: Cpu,
    memory_stats: Memory,
    #[serde(skip_serializing_if = "Value::is_null")]
    networks: Value,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Pids {
    #[serde(skip_serializing_if = "is_default")]
    current: u64,
}

#[derive(Clone, Debug, Default, Serialize)]
struct BlockIo {
    io_service_bytes_recursive: Value,
    // Docker leaves these empty with cgroup version 2. `()` becomes `null`.
    io_serviced_recursive: (),
    io_queue_recursive: (),
    io_service_time_recursive: (),
    io_wait_time_recursive: (),
    io_merged_recursive: (),
    io_time_recursive: (),
    sectors_recursive: (),
}

#[derive(Clone, Debug, Default, Serialize)]
struct Cpu {
    cpu_usage: CpuUsage,
    /// Nanoseconds since this machine's boot, times the number of CPUs of the container's node.
    /// Clients only use the difference between two values, so any fixed start serves.
    #[serde(skip_serializing_if = "is_default")]
    system_cpu_usage: u64,
    #[serde(skip_serializing_if = "is_default")]
    online_cpus: u64,
    throttling_data: Throttling,
}

#[derive(Clone, Debug, Default, Serialize)]
struct CpuUsage {
    total_usage: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    percpu_usage: Vec<u64>,
    usage_in_kernelmode: u64,
    usage_in_usermode: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Throttling {
    periods: u64,
    throttled_periods: u64,
    throttled_time: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Memory {
    /// Includes the cached files in `stats`, which clients subtract.
    #[serde(skip_serializing_if = "is_default")]
    usage: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    stats: Option<Cache>,
    #[serde(skip_serializing_if = "is_default")]
    limit: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Cache {
    inactive_file: u64,
}

impl Statistics {
    /// The statistics of a container that does not run. They also precede the first measurement.
    pub(crate) fn of_stopped(id: String, name: String, version: Version) -> Self {
        Self { name, id, os_type: (version >= Version(52)).then_some("linux"), ..Self::default() }
    }

    /// The next sample, with `self` as the previous one.
    pub(crate) fn next(&self, measured: &ContainerStatistics) -> Self {
        let online_cpus = measured.machine_cpus;
        let available_nanos = measured.time.saturating_sub(*BOOTED_AT).saturating_mul(online_cpus);
        Self {
            read: Timestamp(measured.time),
            preread: self.read,
            pids_stats: Pids { current: measured.processes },
            blkio_stats: BlockIo {
                io_service_bytes_recursive: disks(measured),
                ..BlockIo::default()
            },
            cpu_stats: Cpu {
                cpu_usage: CpuUsage {
                    total_usage: measured.cpu_nanos,
                    percpu_usage: measured.processor_nanos.clone(),
                    usage_in_kernelmode: measured.cpu_kernel_nanos,
                    usage_in_usermode: measured.cpu_user_nanos,
                },
                system_cpu_usage: available_nanos,
                online_cpus,
                throttling_data: Throttling {
                    periods: measured.periods,
                    throttled_periods: measured.throttled_periods,
                    throttled_time: measured.throttled_nanos,
                },
            },
            precpu_stats: self.cpu_stats.clone(),
            memory_stats: Memory {
                usage: measured.memory_bytes.saturating_add(measured.cached_bytes),
                stats: Some(Cache { inactive_file: measured.cached_bytes }),
                limit: measured.memory_limit_bytes,
            },
            networks: networks(measured),
            ..self.clone()
        }
    }
}

fn disks(measured: &ContainerStatistics) -> Value {
    let entries = measured.disks.iter().flat_map(|disk| {
        [("read", disk.read_bytes), ("write", disk.written_bytes)].map(|(operation, bytes)| {
            json!({"major": disk.major, "minor": disk.minor, "op": operation, "value": bytes})
        })
    });
    entries.collect()
}

fn networks(measured: &ContainerStatistics) -> Value {
    let entries = measured.interfaces.iter().map(|(name, counters)| {
        let fields = json!({
            "rx_bytes": counters.received_bytes,
            "rx_packets": counters.received_packets,
            "rx_errors": counters.received_errors,
            "rx_dropped": counters.received_dropped,
            "tx_bytes": counters.sent_bytes,
            "tx_packets": counters.sent_packets,
            "tx_errors": counters.sent_errors,
            "tx_dropped": counters.sent_dropped,
        });
        (name, fields)
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_are_those_of_the_machine() {
        let limited = ContainerStatistics {
            time: *BOOTED_AT + NANOS_PER_SECOND,
            nano_cpus: 500_000_000,
            machine_cpus: 4,
            ..ContainerStatistics::default()
        };
        let cpu = Statistics::default().next(&limited).cpu_stats;
        assert_eq!((cpu.online_cpus, cpu.system_cpu_usage), (4, 4 * NANOS_PER_SECOND));
    }

    #[test]
    fn clients_compute_the_share_of_one_processor() {
        let measured = |secs: u64, cpu_nanos| ContainerStatistics {
            time: *BOOTED_AT + secs * NANOS_PER_SECOND,
            cpu_nanos,
            machine_cpus: 128, // The number of CPUs cancels out.
            ..ContainerStatistics::default()
        };
        let first = Statistics::default().next(&measured(0, NANOS_PER_SECOND));
        let Statistics { cpu_stats: new, precpu_stats: old, .. } =
            first.next(&measured(2, 4 * NANOS_PER_SECOND));
        let used = new.cpu_usage.total_usage - old.cpu_usage.total_usage;
        let available_nanos = new.system_cpu_usage - old.system_cpu_usage;
        // This is the formula of `docker stats`: 3 s of CPU time within 2 s are 150 %.
        assert_eq!(used * new.online_cpus * 100 / available_nanos, 150);
    }
}
