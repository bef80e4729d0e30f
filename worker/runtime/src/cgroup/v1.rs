//! Limits through the control files of cgroup v1.

use std::collections::BTreeSet;

use super::change::cpusets;
use super::{Cgroup, CgroupDir, Unsupported, device};
use crate::error::{Result, RuntimeError, Step};
use crate::spec::{IoKind, Resources};

const MEMORY_FILE: &str = "memory.limit_in_bytes";
const MEMORY_AND_SWAP_FILE: &str = "memory.memsw.limit_in_bytes";
const UNLIMITED: &str = "-1";

/// Control files with a line for each block device, and the value that removes such a line.
pub(super) const DISK_RESETS: &[(&str, &str)] = &[
    ("blkio.throttle.read_bps_device", "0"),
    ("blkio.throttle.write_bps_device", "0"),
    ("blkio.throttle.read_iops_device", "0"),
    ("blkio.throttle.write_iops_device", "0"),
    ("blkio.bfq.weight_device", "default"),
];

/// The control files and values that reset the limits which an update to `resources` removes. The
/// caller resets the PID limit and the cpusets. The swappiness keeps its value.
pub(super) fn defaults(resources: &Resources) -> Vec<(&'static str, &'static str)> {
    let has_memory = resources.memory_bytes.is_some();
    let has_reservation = resources.memory_reservation_bytes.is_some();
    let resets = [
        (resources.cpu.is_some(), "cpu.cfs_quota_us", UNLIMITED),
        (resources.cpu_shares.is_some(), "cpu.shares", "1024"),
        // The limit with swap is removed first, because it cannot be below the memory limit.
        (has_memory, MEMORY_AND_SWAP_FILE, UNLIMITED),
        (has_memory, MEMORY_FILE, UNLIMITED),
        (has_reservation, "memory.soft_limit_in_bytes", UNLIMITED),
        (resources.io_weight.is_some(), "blkio.bfq.weight", "100"),
    ];
    let absent = resets.into_iter().filter(|(is_set, ..)| !is_set);
    absent.map(|(_, file, value)| (file, value)).collect()
}

pub(super) fn limit_devices(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    if let Some(dir) = cgroup.dir_of("devices") {
        // `a` denies all devices, and the rules then allow some.
        dir.write("devices.deny", "a")?;
        for rule in device::rules(&resources.devices) {
            dir.write("devices.allow", rule)?;
        }
    }
    Ok(())
}

/// Sets the limits. Returns those that the kernel does not support.
pub(super) fn apply(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    limit_cpu(cgroup, resources)?;
    let mut unsupported = limit_io(cgroup, resources)?;
    unsupported.extend(limit_memory(cgroup, resources)?);
    if let Some(pids_max) = resources.pids_max {
        required_dir(cgroup, "pids")?.write("pids.max", pids_max)?;
    }
    Ok(unsupported)
}

fn limit_cpu(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    if let Some(cpu) = resources.cpu {
        let dir = required_dir(cgroup, "cpu")?;
        dir.write("cpu.cfs_period_us", cpu.period_us)?;
        dir.write("cpu.cfs_quota_us", cpu.quota_us)?;
    }
    if let Some(shares) = resources.cpu_shares {
        required_dir(cgroup, "cpu")?.write("cpu.shares", shares)?;
    }
    // An empty list of CPUs or memory nodes means no restriction.
    for (file, value) in cpusets(resources).into_iter().filter(|(_, value)| !value.is_empty()) {
        required_dir(cgroup, "cpuset")?.write(file, value)?;
    }
    Ok(())
}

fn limit_io(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(weight) = resources.io_weight {
        // The I/O schedulers CFQ and BFQ each have their own file.
        let weights = ["blkio.weight", "blkio.bfq.weight"].map(|file| (file, weight.to_string()));
        let is_supported = required_dir(cgroup, "blkio")?.write_weights(&weights)?;
        if !is_supported {
            unsupported.insert(Unsupported::IoWeight);
        }
    }
    for limit in &resources.io_limits {
        let dir = required_dir(cgroup, "blkio")?;
        // For `IoKind::Weight`, `rate` holds the weight.
        let value = format!("{}:{} {}", limit.major, limit.minor, limit.rate);
        let file = match limit.kind {
            IoKind::ReadBytes => "blkio.throttle.read_bps_device",
            IoKind::WriteBytes => "blkio.throttle.write_bps_device",
            IoKind::ReadOperations => "blkio.throttle.read_iops_device",
            IoKind::WriteOperations => "blkio.throttle.write_iops_device",
            IoKind::Weight => {
                let files = ["blkio.weight_device", "blkio.bfq.weight_device"];
                let is_supported = dir.write_weights(&files.map(|file| (file, value.clone())))?;
                if !is_supported {
                    unsupported.insert(Unsupported::DeviceWeight);
                }
                continue;
            }
        };
        dir.write(file, value)?;
    }
    Ok(unsupported)
}

fn limit_memory(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(bytes) = resources.memory_bytes {
        let dir = required_dir(cgroup, "memory")?;
        if dir.write(MEMORY_FILE, bytes).is_err() {
            // The new limit may exceed the present limit with swap, which is therefore removed here
            // and set again below. If that does not help, the second attempt reports the error.
            let _ = dir.write(MEMORY_AND_SWAP_FILE, UNLIMITED);
            dir.write(MEMORY_FILE, bytes)?;
        }
        // As in Docker, a container may by default use as much swap as memory.
        let value = match resources.memory_and_swap_bytes.unwrap_or(bytes.saturating_mul(2)) {
            u64::MAX => UNLIMITED.to_owned(),
            memory_and_swap => memory_and_swap.to_string(),
        };
        // Kernels without swap accounting lack the file; the memory limit holds regardless.
        let is_supported = dir.write_if_supported(MEMORY_AND_SWAP_FILE, value)?;
        if !is_supported && resources.limits_swap() {
            unsupported.insert(Unsupported::Swap);
        }
    }
    if let Some(bytes) = resources.memory_reservation_bytes {
        let dir = required_dir(cgroup, "memory")?;
        let file = "memory.soft_limit_in_bytes";
        dir.write_if_supported(file, bytes)?;
        // Recent kernels accept the value and ignore it, which only reading it back reveals.
        // Kernels that apply it round it down to pages. A missing file also means no support.
        let stored_bytes = dir.read(file).ok().and_then(|text| text.trim().parse::<u64>().ok());
        if stored_bytes.is_none_or(|stored| stored > bytes) {
            unsupported.insert(Unsupported::Reservation);
        }
    }
    if let Some(swappiness) = resources.memory_swappiness {
        let dir = required_dir(cgroup, "memory")?;
        dir.write("memory.swappiness", swappiness)?;
    }
    Ok(unsupported)
}

fn required_dir<'a>(cgroup: &'a Cgroup, controller: &str) -> Result<&'a CgroupDir> {
    cgroup.dir_of(controller).ok_or_else(|| {
        RuntimeError::refuse(Step::Cgroup, controller, "the cgroup controller is not available")
    })
}
