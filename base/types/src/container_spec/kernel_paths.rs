//! Kernel paths, Docker's `systempaths`, that are hidden or read-only in unprivileged containers.

use serde::{Deserialize, Serialize};

/// The paths to protect in a container, instead of [`MASKED_PATHS`] and [`READONLY_PATHS`]. The
/// default value has empty lists, and so protects nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SystemPaths {
    pub masked: Vec<String>,
    pub readonly: Vec<String>,
}

/// Kernel paths that containers cannot see: Docker's list, and the power readings that allow
/// side-channel attacks (GHSA-7ww5-4wqc-m92c). `*` matches any directory.
pub const MASKED_PATHS: [&str; 14] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/system/cpu/*/thermal_throttle",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
    "/sys/kernel/debug",
];

/// Kernel paths that are read-only: Docker's list.
pub const READONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
