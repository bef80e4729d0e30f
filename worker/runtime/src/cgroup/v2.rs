//! Limits through version 2 control files, and devices through a BPF program.

use std::collections::BTreeSet;

use super::change::cpusets;
use super::hierarchy::Hierarchy;
use super::{Cgroup, CgroupDir, Unsupported, device};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::{IoKind, Resources};
use crate::syscall;

/// The prefix of a weight that applies to all devices.
const ALL_DEVICES: &str = "";

/// Control files with a line for each block device, and the value that removes such a line.
pub(super) const DEVICE_DEFAULTS: &[(&str, &str)] = &[
    ("io.max", "rbps=max wbps=max riops=max wiops=max"),
    ("io.weight", "default"),
    ("io.bfq.weight", "default"),
];

/// The control files of the limits that `resources` does not set, each with its default value.
pub(super) fn defaults(resources: &Resources) -> Vec<(&'static str, &'static str)> {
    let has_memory = resources.memory_bytes.is_some();
    let has_reservation = resources.memory_reservation_bytes.is_some();
    let all = [
        (resources.cpu.is_some(), "cpu.max", "max"),
        (resources.cpu_shares.is_some(), "cpu.weight", "100"),
        (has_memory, "memory.max", "max"),
        (has_memory, "memory.swap.max", "max"),
        (has_reservation, "memory.low", "0"),
        (resources.io_weight.is_some(), "io.weight", "100"),
        (resources.io_weight.is_some(), "io.bfq.weight", "100"),
    ];
    let absent = all.into_iter().filter(|(is_set, ..)| !is_set);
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
    // The controller `io` also counts the input and output of containers without limits.
    let mut wanted = vec!["cpu", "memory", "pids", "io"];
    if needs_cpuset {
        wanted.push("cpuset");
    }
    let missing = hierarchy.enable_controllers(parent, &wanted)?;
    let is_needed = |name: &str| match name {
        "cpuset" => needs_cpuset,
        "io" => !resources.io_limits.is_empty(),
        "cpu" => resources.cpu.is_some() || resources.cpu_shares.is_some(),
        "memory" => {
            resources.memory_bytes.is_some() || resources.memory_reservation_bytes.is_some()
        }
        "pids" => resources.pids_max.is_some(),
        _ => false,
    };
    match missing.into_iter().find(|name| is_needed(name)) {
        Some(name) => Err(RuntimeError::refuse(
            Step::Cgroup,
            name,
            "the cgroup controller of a limit cannot be enabled",
        )),
        None => Ok(()),
    }
}

pub(super) fn limit_devices(cgroup: &Cgroup, resources: &Resources) -> Result<()> {
    let Some(dir) = cgroup.dirs.first() else { return Ok(()) };
    syscall::attach_device_program(&dir.fd, &device::program(&resources.devices))
        .during(Step::Cgroup, "device program")
}

/// Sets the limits. Returns those that the kernel does not support.
pub(super) fn limit(cgroup: &Cgroup, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let Some(dir) = cgroup.dirs.first() else { return Ok(BTreeSet::new()) };
    let write = |file: &str, value: String| dir.write(file, value, Step::Cgroup);
    if let Some(cpu) = resources.cpu {
        write("cpu.max", format!("{} {}", cpu.quota_us, cpu.period_us))?;
    }
    if let Some(shares) = resources.cpu_shares {
        write("cpu.weight", weight_of_shares(shares).to_string())?;
    }
    for (file, value) in cpusets(resources) {
        if !value.is_empty() {
            write(file, value.to_owned())?;
        }
    }
    let mut unsupported = limit_io(dir, resources)?;
    if resources.memory_swappiness.is_some() {
        unsupported.insert(Unsupported::Swappiness);
    }
    if let Some(bytes) = resources.memory_bytes {
        write("memory.max", bytes.to_string())?;
        // As in Docker, a container may by default use as much swap as memory.
        let with_swap = resources.memory_and_swap_bytes.unwrap_or(bytes.saturating_mul(2));
        let swap = match with_swap {
            u64::MAX => "max".to_owned(), // unlimited
            with_swap => with_swap.saturating_sub(bytes).to_string(),
        };
        // Kernels without swap lack the file; the memory limit holds regardless.
        if !dir.write_if_supported("memory.swap.max", swap)? && resources.limits_swap() {
            unsupported.insert(Unsupported::Swap);
        }
    }
    if let Some(bytes) = resources.memory_reservation_bytes {
        write("memory.low", bytes.to_string())?;
    }
    if let Some(pids_max) = resources.pids_max {
        write("pids.max", pids_max.to_string())?;
    }
    Ok(unsupported)
}

fn limit_io(dir: &CgroupDir, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
    let mut unsupported = BTreeSet::new();
    if let Some(weight) = resources.io_weight
        && !write_weight(dir, ALL_DEVICES, weight.into())?
    {
        unsupported.insert(Unsupported::IoWeight);
    }
    for limit in &resources.io_limits {
        let device = format!("{}:{} ", limit.major, limit.minor);
        let key = match limit.kind {
            IoKind::ReadBytes => "rbps",
            IoKind::WriteBytes => "wbps",
            IoKind::ReadOperations => "riops",
            IoKind::WriteOperations => "wiops",
            IoKind::Weight => {
                if !write_weight(dir, &device, limit.rate)? {
                    unsupported.insert(Unsupported::DeviceWeight);
                }
                continue;
            }
        };
        let value = format!("{device}{key}={}", limit.rate);
        dir.write("io.max", value, Step::Cgroup)?;
    }
    Ok(unsupported)
}

/// Sets an I/O weight. `device` is the prefix `"MAJOR:MINOR "` or [`ALL_DEVICES`]. Returns whether
/// the kernel supports weights.
fn write_weight(dir: &CgroupDir, device: &str, weight: u64) -> Result<bool> {
    // The BFQ scheduler takes the weight of version 1, from 10 to 1000. `io.weight` has a scale
    // from 1 to 10000.
    let scaled_weight = 1 + (weight.clamp(10, 1000) - 10) * 9999 / 990;
    dir.write_weights(&[
        ("io.bfq.weight", format!("{device}{weight}")),
        ("io.weight", format!("{device}{scaled_weight}")),
    ])
}

/// Converts version 1 CPU shares (2-262144, default 1024) to a version 2 weight (1-10000, default
/// 100), with the formula of runc and crun since 2025.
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
    fn io_weight_is_set_for_each_scheduler() {
        // The files that the kernel has, and their content for weight 500 (4950 when scaled).
        for (existing, expected) in [
            (&["io.weight"][..], &["4950"][..]),
            (&["io.weight", "io.bfq.weight"], &["4950", "500"]),
            (&[], &[]),
        ] {
            let cgroup = tempfile::tempdir().unwrap();
            let file = |name: &&str| cgroup.path().join(name);
            for name in existing {
                std::fs::write(file(name), "").unwrap();
            }
            let dir = CgroupDir {
                controllers: vec![],
                name: "c".into(),
                fd: std::fs::File::open(cgroup.path()).unwrap().into(),
            };
            let resources = Resources { io_weight: Some(500), ..Resources::default() };
            let result = limit_io(&dir, &resources);
            // A weight is unsupported only if the kernel has none of the files.
            let unsupported = |kind| BTreeSet::from_iter(existing.is_empty().then_some(kind));
            assert_eq!(result.unwrap(), unsupported(Unsupported::IoWeight));
            let written = existing.iter().map(|name| std::fs::read_to_string(file(name)).unwrap());
            assert!(written.eq(expected.iter().copied()), "{existing:?}");
            let with_device_weight = Resources {
                io_limits: vec![IoLimit { major: 8, minor: 1, kind: IoKind::Weight, rate: 500 }],
                ..Resources::default()
            };
            let result = limit_io(&dir, &with_device_weight);
            assert_eq!(result.unwrap(), unsupported(Unsupported::DeviceWeight));
            for (name, weight) in existing.iter().zip(expected) {
                let text = std::fs::read_to_string(file(name)).unwrap();
                assert!(text.starts_with(&format!("8:1 {weight}")), "{text}");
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
