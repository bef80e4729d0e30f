//! Limits through the control files of cgroup v2, and device access through a BPF program.

use std::collections::BTreeSet;

use super::change::cpusets;
use super::hierarchy::Hierarchy;
use super::{Cgroup, CgroupDir, Unsupported, device};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::{IoKind, Resources};

/// Control files with a line for each block device, and the value that removes such a line.
pub(super) const DISK_RESETS: &[(&str, &str)] = &[
    ("io.max", "rbps=max wbps=max riops=max wiops=max"),
    ("io.weight", "default"),
    ("io.bfq.weight", "default"),
];

/// The control files and values that reset the limits which an update to `resources` removes.
pub(super) fn defaults(resources: &Resources) -> Vec<(&'static str, &'static str)> {
    let has_memory = resources.memory_bytes.is_some();
    let has_reservation = resources.memory_reservation_bytes.is_some();
    let resets = [
        (resources.cpu.is_some(), "cpu.max", "max"),
        (resources.cpu_shares.is_some(), "cpu.weight", "100"),
        (has_memory, "memory.max", "max"),
        (has_memory, "memory.swap.max", "max"),
        (has_reservation, "memory.low", "0"),
        (resources.io_weight.is_some(), "io.weight", "100"),
        (resources.io_weight.is_some(), "io.bfq.weight", "100"),
    ];
    let absent = resets.into_iter().filter(|(is_set, ..)| !is_set);
    absent.map(|(_, file, value)| (file, value)).collect()
}

/// Enables the controllers that the requested limits need, or fails. The other controllers are
/// enabled if possible, because they provide the usage statistics.
pub(super) fn enable_controllers(
    hierarchy: &Hierarchy,
    parent: &str,
    resources: &Resources,
) -> Result<()> {
    let needs_cpuset = !resources.cpuset_cpus.is_empty() || !resources.cpuset_mems.is_empty();
    let mut wanted = vec!["cpu", "memory", "pids", "io"];
    if needs_cpuset {
        wanted.push("cpuset");
    }
    let missing = hierarchy.enable_controllers(parent, &wanted)?;
    let is_required_by_limit = |name: &str| match name {
        "cpuset" => needs_cpuset,
        "io" => !resources.io_limits.is_empty(),
        "cpu" => resources.cpu.is_some() || resources.cpu_shares.is_some(),
        "memory" => {
            resources.memory_bytes.is_some() || resources.memory_reservation_bytes.is_some()
        }
        "pids" => resources.pids_max.is_some(),
        _ => false,
    };
    let Some(name) = missing.into_iter().find(|name| is_required_by_limit(name)) else {
        return Ok(());
    };
    let reason = "the cgroup controller of a limit cannot be enabled";
    Err(RuntimeError::refuse(Step::Cgroup, name, reason))
}

pub(super) fn limit_devices(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    let Some(dir) = cgroup.dirs.first() else { return Ok(()) };
    bpf::limit_devices(&dir.fd, &device::program(&resources.devices))
        .during(Step::Cgroup, "device program")
}

/// Sets the limits in the only directory that version 2 has. Returns the unsupported ones.
pub(super) fn apply(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let Some(dir) = cgroup.dirs.first() else { return Ok(BTreeSet::new()) };
    if let Some(cpu) = resources.cpu {
        dir.write("cpu.max", format!("{} {}", cpu.quota_us, cpu.period_us))?;
    }
    if let Some(shares) = resources.cpu_shares {
        dir.write("cpu.weight", weight_of_shares(shares))?;
    }
    // An empty list of CPUs or memory nodes means no restriction.
    for (file, value) in cpusets(resources).into_iter().filter(|(_, value)| !value.is_empty()) {
        dir.write(file, value)?;
    }
    let mut unsupported = limit_io(dir, resources)?;
    if resources.memory_swappiness.is_some() {
        unsupported.insert(Unsupported::Swappiness);
    }
    if let Some(bytes) = resources.memory_bytes {
        dir.write("memory.max", bytes)?;
        // As in Docker, a container may by default use as much swap as memory.
        let swap = match resources.memory_and_swap_bytes.unwrap_or(bytes.saturating_mul(2)) {
            u64::MAX => "max".to_owned(),
            memory_and_swap => memory_and_swap.saturating_sub(bytes).to_string(),
        };
        // Kernels without swap lack the file; the memory limit holds regardless.
        let is_supported = dir.write_if_supported("memory.swap.max", swap)?;
        if !is_supported && resources.limits_swap() {
            unsupported.insert(Unsupported::Swap);
        }
    }
    if let Some(bytes) = resources.memory_reservation_bytes {
        dir.write("memory.low", bytes)?;
    }
    if let Some(pids_max) = resources.pids_max {
        dir.write("pids.max", pids_max)?;
    }
    Ok(unsupported)
}

fn limit_io(dir: &CgroupDir, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(weight) = resources.io_weight {
        let is_supported = write_weight(dir, None, weight.into())?;
        unsupported.extend((!is_supported).then_some(Unsupported::IoWeight));
    }
    for limit in &resources.io_limits {
        let device = format!("{}:{}", limit.major, limit.minor);
        let key = match limit.kind {
            IoKind::ReadBytes => "rbps",
            IoKind::WriteBytes => "wbps",
            IoKind::ReadOperations => "riops",
            IoKind::WriteOperations => "wiops",
            IoKind::Weight => {
                // For this kind, `rate` holds the weight.
                let is_supported = write_weight(dir, Some(device.as_str()), limit.rate)?;
                unsupported.extend((!is_supported).then_some(Unsupported::DeviceWeight));
                continue;
            }
        };
        dir.write("io.max", format!("{device} {key}={}", limit.rate))?;
    }
    Ok(unsupported)
}

/// Sets the I/O weight of the device `MAJOR:MINOR`, or of all. Returns whether that is supported.
fn write_weight(dir: &CgroupDir, device: Option<&str>, weight: u64) -> Result<bool> {
    // BFQ takes the weight of version 1, from 10 to 1000. `io.weight` ranges from 1 to 10000.
    let scaled_weight = 1 + (weight.clamp(10, 1000) - 10) * (10_000 - 1) / (1000 - 10);
    let prefix = device.map(|device| format!("{device} ")).unwrap_or_default();
    dir.write_weights(&[
        ("io.bfq.weight", format!("{prefix}{weight}")),
        ("io.weight", format!("{prefix}{scaled_weight}")),
    ])
}

/// Converts version 1 CPU shares (2-262144, default 1024) to a version 2 weight (1-10000, default
/// 100) like runc and crun since 2025: with the parabola through the logarithms of these pairs.
fn weight_of_shares(shares: u64) -> u64 {
    match shares {
        0..=2 => 1,
        262_144.. => 10_000,
        _ => {
            #[expect(clippy::cast_precision_loss, reason = "shares are below 2^18 here")]
            let log = (shares as f64).log2();
            let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "between 1 and 10000 by the range of shares"
            )]
            let weight = 10_f64.powf(exponent).ceil() as u64;
            weight
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::IoLimit;

    #[test]
    fn io_and_device_weights_are_set_for_each_scheduler() {
        let limit = IoLimit { major: 8, minor: 1, kind: IoKind::Weight, rate: 500 };
        let for_all = Resources { io_weight: Some(500), ..Resources::default() };
        let for_device = Resources { io_limits: vec![limit], ..Resources::default() };
        // The files that the kernel has, each with its value for weight 500 (4950 when scaled).
        let both = [("io.weight", "4950"), ("io.bfq.weight", "500")];
        for files in [&both[..1], &both[..], &[]] {
            let temporary = tempfile::tempdir().unwrap();
            for (name, _) in files {
                std::fs::write(temporary.path().join(name), "").unwrap();
            }
            let fd = std::fs::File::open(temporary.path()).unwrap().into();
            let dir = CgroupDir { controllers: vec![], name: "c".into(), fd };
            for (resources, prefix, kind) in [
                (&for_all, "", Unsupported::IoWeight),
                (&for_device, "8:1 ", Unsupported::DeviceWeight),
            ] {
                // A weight is unsupported only if the kernel has none of the files.
                let unsupported = BTreeSet::from_iter(files.is_empty().then_some(kind));
                assert_eq!(limit_io(&dir, resources).unwrap(), unsupported);
                for (name, weight) in files {
                    assert_eq!(dir.read(name).unwrap(), format!("{prefix}{weight}"));
                }
            }
        }
    }

    #[test]
    fn cpu_shares_are_converted_to_weight() {
        for (shares, weight) in
            [(0, 1), (2, 1), (1024, 100), (512, 59), (262_144, 10_000), (u64::MAX, 10_000)]
        {
            assert_eq!(weight_of_shares(shares), weight, "{shares}");
        }
    }
}
