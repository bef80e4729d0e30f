//! Default limits that reserve resources for the host.
//!
//! The cgroup of all containers cannot use the host's last memory and PIDs, so that a fork bomb or
//! a memory leak does not stop the daemon, the shims or a login. A single container can use at most
//! half of the PIDs, so that others can still start.

use types::resources::PIDS_DEFAULT;

const MIB: u64 = 1 << 20;
// The host keeps a sixteenth of the memory, within these bounds.
const RESERVED_MEMORY_DIVISOR: u64 = 16;
const RESERVED_BYTES_MIN: u64 = 128 * MIB;
const RESERVED_BYTES_MAX: u64 = 1024 * MIB;

/// Maximum resources of all containers together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeLimits {
    pub(super) memory_bytes: u64,
    /// `None` if the kernel's limits are unreadable.
    pub(super) pids_max: Option<u64>,
}

pub(super) fn node_limits() -> NodeLimits {
    NodeLimits {
        memory_bytes: total_memory_max(machine_memory_bytes()),
        pids_max: machine_pids().map(total_pids_max),
    }
}

/// The PID limit of a container without its own limit.
pub(super) fn container_pids_max() -> u64 {
    machine_pids().map_or(PIDS_DEFAULT, per_container_pids_max)
}

/// Memory for all containers together, in bytes. On a small machine they get at least half.
fn total_memory_max(machine_bytes: u64) -> u64 {
    let share = machine_bytes / RESERVED_MEMORY_DIVISOR;
    let reserved = share.clamp(RESERVED_BYTES_MIN, RESERVED_BYTES_MAX);
    machine_bytes.saturating_sub(reserved).max(machine_bytes / 2)
}

/// PIDs for all containers together. An eighth is reserved for the host.
fn total_pids_max(kernel_pids: u64) -> u64 {
    kernel_pids - kernel_pids / 8
}

fn per_container_pids_max(kernel_pids: u64) -> u64 {
    (kernel_pids / 2).clamp(1, PIDS_DEFAULT)
}

/// The lower of the kernel's two limits for processes and threads; `None` if both are unreadable.
fn machine_pids() -> Option<u64> {
    let read = |name: &str| -> Option<u64> {
        let text = std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?;
        text.trim().parse().ok()
    };
    read("pid_max").into_iter().chain(read("threads-max")).min()
}

fn machine_memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reserved_for_the_host() {
        for (machine_mib, containers_mib) in
            [(100, 50), (512, 384), (1024, 896), (4096, 3840), (16_384, 15_360), (262_144, 261_120)]
        {
            assert_eq!(total_memory_max(machine_mib * MIB), containers_mib * MIB);
        }
    }

    #[test]
    fn pids_are_reserved_for_the_host() {
        for (kernel_pids, total, per_container) in [
            (4_194_304, 3_670_016, 16_384),
            (32_768, 28_672, 16_384),
            (7_000, 6_125, 3_500),
            (1, 1, 1),
        ] {
            assert_eq!(total_pids_max(kernel_pids), total);
            assert_eq!(per_container_pids_max(kernel_pids), per_container);
        }
    }

    #[test]
    fn limits_are_read_from_this_machine() {
        let limits = node_limits();
        assert!(limits.memory_bytes > 32 * MIB, "{limits:?}");
        assert!(container_pids_max() < limits.pids_max.unwrap());
    }
}
