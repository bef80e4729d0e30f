//! Limits through version 1 control files.

use std::collections::BTreeSet;

use super::change::cpusets;
use super::{Cgroup, CgroupDir, Unsupported, device};
use crate::error::{Result, RuntimeError, Step};
use crate::spec::{IoKind, Resources};

/// Control files with a line for each block device, and the value that removes such a line.
pub(super) const DEVICE_DEFAULTS: &[(&str, &str)] = &[
    ("blkio.throttle.read_bps_device", "0"),
    ("blkio.throttle.write_bps_device", "0"),
    ("blkio.throttle.read_iops_device", "0"),
    ("blkio.throttle.write_iops_device", "0"),
    ("blkio.bfq.weight_device", "default"),
];

/// The control files of the limits that `resources` does not set, each with its default value.
pub(super) fn defaults(resources: &Resources) -> Vec<(&'static str, &'static str)> {
    let has_memory = resources.memory_bytes.is_some();
    let has_reservation = resources.memory_reservation_bytes.is_some();
    let all = [
        (resources.cpu.is_some(), "cpu.cfs_quota_us", "-1"),
        (resources.cpu_shares.is_some(), "cpu.shares", "1024"),
        // The limit with swap is removed first, because it cannot be below the memory limit.
        (has_memory, "memory.memsw.limit_in_bytes", "-1"),
        (has_memory, "memory.limit_in_bytes", "-1"),
        (has_reservation, "memory.soft_limit_in_bytes", "-1"),
        (resources.io_weight.is_some(), "blkio.bfq.weight", "100"),
    ];
    let absent = all.into_iter().filter(|(is_set, ..)| !is_set);
    absent.map(|(_, file, value)| (file, value)).collect()
}

pub(super) fn limit_devices(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    if let Some(dir) = cgroup.dir_of("devices") {
        // `a` denies all devices, and the rules then allow some.
        dir.write("devices.deny", "a", Step::Cgroup)?;
        for rule in device::rules(&resources.devices) {
            dir.write("devices.allow", rule, Step::Cgroup)?;
        }
    }
    Ok(())
}

/// Sets the limits. Returns those that the kernel does not support.
pub(super) fn limit(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    limit_cpu(cgroup, resources)?;
    let mut unsupported = limit_io(cgroup, resources)?;
    unsupported.extend(limit_memory(cgroup, resources)?);
    if let Some(pids_max) = resources.pids_max {
        required_dir(cgroup, "pids")?.write("pids.max", pids_max, Step::Cgroup)?;
    }
    Ok(unsupported)
}

fn limit_cpu(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    if let Some(cpu) = resources.cpu {
        let dir = required_dir(cgroup, "cpu")?;
        dir.write("cpu.cfs_period_us", cpu.period_us, Step::Cgroup)?;
        dir.write("cpu.cfs_quota_us", cpu.quota_us, Step::Cgroup)?;
    }
    if let Some(shares) = resources.cpu_shares {
        required_dir(cgroup, "cpu")?.write("cpu.shares", shares, Step::Cgroup)?;
    }
    // An empty list of CPUs or memory nodes means no restriction.
    let lists = cpusets(resources).into_iter();
    for (file, value) in lists.filter(|(_, value)| !value.is_empty()) {
        required_dir(cgroup, "cpuset")?.write(file, value, Step::Cgroup)?;
    }
    Ok(())
}

fn limit_io(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(weight) = resources.io_weight {
        let dir = required_dir(cgroup, "blkio")?;
        let files = ["blkio.weight", "blkio.bfq.weight"];
        if !dir.write_weights(&files.map(|file| (file, weight.to_string())))? {
            unsupported.insert(Unsupported::IoWeight);
        }
    }
    for limit in &resources.io_limits {
        let value = format!("{}:{} {}", limit.major, limit.minor, limit.rate);
        let file = match limit.kind {
            IoKind::ReadBytes => "blkio.throttle.read_bps_device",
            IoKind::WriteBytes => "blkio.throttle.write_bps_device",
            IoKind::ReadOperations => "blkio.throttle.read_iops_device",
            IoKind::WriteOperations => "blkio.throttle.write_iops_device",
            IoKind::Weight => {
                let files = ["blkio.weight_device", "blkio.bfq.weight_device"];
                let weights = files.map(|file| (file, value.clone()));
                if !required_dir(cgroup, "blkio")?.write_weights(&weights)? {
                    unsupported.insert(Unsupported::DeviceWeight);
                }
                continue;
            }
        };
        required_dir(cgroup, "blkio")?.write(file, value, Step::Cgroup)?;
    }
    Ok(unsupported)
}

fn limit_memory(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(bytes) = resources.memory_bytes {
        let dir = required_dir(cgroup, "memory")?;
        if dir.write("memory.limit_in_bytes", bytes, Step::Cgroup).is_err() {
            // The new limit may exceed the present limit with swap, which is therefore removed here
            // and set again below.
            let _ = dir.write("memory.memsw.limit_in_bytes", -1, Step::Cgroup);
            dir.write("memory.limit_in_bytes", bytes, Step::Cgroup)?;
        }
        // As in Docker, a container may by default use as much swap as memory.
        let with_swap = resources.memory_and_swap_bytes.unwrap_or(bytes.saturating_mul(2));
        let value = match with_swap {
            u64::MAX => "-1".to_owned(), // unlimited
            with_swap => with_swap.to_string(),
        };
        // Kernels without swap accounting lack the file; the memory limit holds regardless.
        if !dir.write_if_supported("memory.memsw.limit_in_bytes", value)? && resources.limits_swap()
        {
            unsupported.insert(Unsupported::Swap);
        }
    }
    if let Some(bytes) = resources.memory_reservation_bytes {
        let dir = required_dir(cgroup, "memory")?;
        let file = "memory.soft_limit_in_bytes";
        dir.write_if_supported(file, bytes)?;
        // Recent kernels accept the value and ignore it, which only reading it back reveals.
        // Kernels that apply it round it down to pages.
        let stored = dir.read(file).unwrap_or_default();
        if !stored.trim().parse().is_ok_and(|stored: u64| stored <= bytes) {
            unsupported.insert(Unsupported::Reservation);
        }
    }
    if let Some(swappiness) = resources.memory_swappiness {
        let dir = required_dir(cgroup, "memory")?;
        dir.write("memory.swappiness", swappiness, Step::Cgroup)?;
    }
    Ok(unsupported)
}

fn required_dir<'a>(cgroup: &'a Cgroup, controller: &str) -> Result<&'a CgroupDir> {
    cgroup.dir_of(controller).ok_or_else(|| {
        RuntimeError::refuse(Step::Cgroup, controller, "the cgroup controller is not available")
    })
}
