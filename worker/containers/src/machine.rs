//! Description of this machine for the cluster.

use types::node::NodeDescription;
use types::resources::{GenericResources, Resources};
use types::{Labels, Platform};

/// Operating system and architecture as named by the kernel: `linux`, `x86_64`.
pub(crate) fn platform() -> Platform {
    let name = rustix::system::uname();
    Platform::new(
        &name.sysname().to_string_lossy().to_lowercase(),
        &name.machine().to_string_lossy(),
    )
}

/// Describes the machine. Reads `/proc`.
pub(crate) fn describe(
    hostname: String,
    platform: Platform,
    engine_labels: Labels,
    generic: GenericResources,
) -> Result<NodeDescription, executor::Error> {
    // The CPUs available to this process, according to affinity and cgroup quota.
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let meminfo =
        std::fs::read_to_string("/proc/meminfo").map_err(|error| executor::Error::fatal(&error))?;
    let memory_bytes = memory_bytes(&meminfo).ok_or_else(|| {
        executor::Error::Fatal("/proc/meminfo does not tell the memory".to_owned())
    })?;
    Ok(NodeDescription {
        hostname,
        platform,
        resources: Resources {
            nano_cpus: processors as u64 * 1_000_000_000,
            memory_bytes,
            generic,
        },
        engine_version: this_process::version().to_owned(),
        engine_labels,
        missing_controllers: host_check::missing_controllers(),
        ..NodeDescription::default()
    })
}

/// The `MemTotal` line, in bytes.
fn memory_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        for (meminfo, expected) in [
            ("MemTotal:        8000000 kB\nMemFree: 1 kB\n", Some(8_192_000_000)),
            ("MemFree: 1 kB\n", None),
            ("MemTotal: many kB\n", None),
            ("MemTotal: 18446744073709551615 kB\n", None),
        ] {
            assert_eq!(memory_bytes(meminfo), expected, "{meminfo}");
        }
    }

    #[test]
    fn description_of_this_machine_is_complete() {
        let labels = Labels::from([("disk".to_owned(), "ssd".to_owned())]);
        let description =
            describe("m1".to_owned(), platform(), labels.clone(), GenericResources::default())
                .unwrap();
        assert_eq!(description.hostname, "m1");
        assert_eq!(description.platform.os, "linux");
        assert_eq!(description.platform.architecture, std::env::consts::ARCH);
        assert!(description.resources.nano_cpus >= 1_000_000_000);
        assert!(description.resources.memory_bytes > 1 << 20);
        assert_eq!(description.engine_labels, labels);
        assert!(!description.engine_version.is_empty());
    }
}
