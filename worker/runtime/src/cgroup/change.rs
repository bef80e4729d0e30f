//! Changes of the limits of a cgroup, and limits that a node cannot apply.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::hierarchy::Version;
use super::{Cgroup, CgroupDir, Hierarchies, check_limits, reserve, v1, v2};
use crate::error::{Result, RuntimeError, Step};
use crate::spec::Resources;

/// A limit that the kernel of a node does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Unsupported {
    #[error("cgroup version 2 does not support memory swappiness")]
    Swappiness,
    #[error("the kernel of this node does not support swap limits")]
    Swap,
    #[error("the kernel of this node supports memory reservations only with cgroup version 2")]
    Reservation,
    #[error("the I/O scheduler of this node does not support weights")]
    IoWeight,
    #[error("the I/O scheduler of this node does not support weights of devices")]
    DeviceWeight,
}

impl Resources {
    /// Whether a limit for the swap is requested. `u64::MAX` requests unlimited swap.
    pub(super) fn limits_swap(&self) -> bool {
        self.memory_and_swap_bytes.is_some_and(|bytes| bytes != u64::MAX)
    }
}

impl Cgroup {
    /// Tests limits on a temporary, empty cgroup. Returns the unsupported ones.
    pub(crate) fn try_limits(
        hierarchies: &Hierarchies,
        parent: &str,
        name: &str,
        resources: &Resources,
    ) -> Result<BTreeSet<Unsupported>> {
        // An earlier daemon may have crashed in this function, and left its cgroup.
        if let Some(leftover) = Self::open(hierarchies, parent, name)? {
            leftover.remove()?;
        }
        let cgroup = Self::create(hierarchies, parent, name, &Resources::default())?;
        // With version 2, the cpuset files only exist after their controller has been enabled.
        let result = enable_controllers(hierarchies, parent, resources)
            .and_then(|()| cgroup.check_cpusets(resources))
            .and_then(|()| cgroup.update(hierarchies, parent, resources));
        // The cgroup is also removed after an error.
        cgroup.remove()?;
        result
    }

    /// Replaces all limits except the device access rules. Returns the unsupported ones.
    pub(crate) fn update(
        &self,
        hierarchies: &Hierarchies,
        parent: &str,
        resources: &Resources,
    ) -> Result<BTreeSet<Unsupported>> {
        check_limits(resources)?;
        enable_controllers(hierarchies, parent, resources)?;
        self.reset_absent_limits(resources)?;
        self.set_limits(resources)
    }

    /// Sets the limits, and a default PID limit against fork bombs. Returns the unsupported ones.
    pub(super) fn set_limits(&self, resources: &Resources) -> Result<BTreeSet<Unsupported>> {
        if resources.pids_max.is_none()
            && let Some(dir) = self.dir_of("pids")
        {
            dir.write_if_supported("pids.max", reserve::container_pids_max())?;
        }
        match self.version {
            Version::V1 => v1::apply(self, resources),
            Version::V2 => v2::apply(self, resources),
        }
    }

    /// Restores the kernel's default of each limit that `resources` omits, and of all disk limits.
    fn reset_absent_limits(&self, resources: &Resources) -> Result<()> {
        let (defaults, disk_resets) = match self.version {
            Version::V1 => (v1::defaults(resources), v1::DISK_RESETS),
            Version::V2 => (v2::defaults(resources), v2::DISK_RESETS),
        };
        for (file, value) in defaults {
            if let Some(dir) = self.dir_with_file(file) {
                dir.write_if_supported(file, value)?;
            }
        }
        for (file, value) in disk_resets {
            let Some(dir) = self.dir_with_file(file) else { continue };
            // The file can be missing. The line of a disk starts with `MAJOR:MINOR`.
            let content = dir.read(file).unwrap_or_default();
            let first_words = content.lines().filter_map(|line| line.split(' ').next());
            for disk in first_words.filter(|word| word.contains(':')) {
                dir.write_if_supported(file, format!("{disk} {value}"))?;
            }
        }
        self.reset_absent_cpusets(resources)
    }

    /// Writes the whole list of the parent, because a cgroup with processes refuses an empty one.
    fn reset_absent_cpusets(&self, resources: &Resources) -> Result<()> {
        for (file, wanted) in cpusets(resources) {
            let Some((dir, all)) = self.parent_cpuset(file) else { continue };
            let is_restricted = |own: String| !own.trim().is_empty() && own.trim() != all;
            if wanted.is_empty() && dir.read(file).is_ok_and(is_restricted) {
                dir.write(file, &all)?;
            }
        }
        Ok(())
    }

    /// Rejects CPUs and memory nodes that the parent cgroup lacks. With version 2, the kernel would
    /// accept them, and let the container use all CPUs instead.
    fn check_cpusets(&self, resources: &Resources) -> Result<()> {
        for (file, wanted) in cpusets(resources) {
            if let Some((_, all)) = self.parent_cpuset(file)
                && !is_part_of(wanted, &all)
            {
                let reason = format!("{wanted:?} is not available: this node has {all}");
                return Err(RuntimeError::refuse(Step::Cgroup, file, reason));
            }
        }
        Ok(())
    }

    /// The directory with this `cpuset` file, and the list that the parent cgroup permits in it.
    fn parent_cpuset(&self, file: &str) -> Option<(&CgroupDir, String)> {
        let dir = self.dir_with_file(file)?;
        let path = match self.version {
            Version::V1 => format!("../{file}"),
            Version::V2 => format!("../{file}.effective"),
        };
        Some((dir, dir.read(&path).ok()?.trim().to_owned()))
    }

    /// The directory that has this control file, whose name starts with its controller.
    fn dir_with_file(&self, file: &str) -> Option<&CgroupDir> {
        self.dir_of(file.split('.').next()?)
    }
}

/// Does nothing with version 1, where the controllers of a hierarchy are always enabled.
fn enable_controllers(hierarchies: &Hierarchies, parent: &str, limits: &Resources) -> Result<()> {
    match (hierarchies.version, hierarchies.all.first()) {
        (Version::V2, Some(hierarchy)) => v2::enable_controllers(hierarchy, parent, limits),
        (Version::V1 | Version::V2, _) => Ok(()),
    }
}

/// The requested CPUs and NUMA memory nodes, each after its control file. An empty list means all.
pub(super) fn cpusets(resources: &Resources) -> [(&'static str, &str); 2] {
    [("cpuset.cpus", &resources.cpuset_cpus), ("cpuset.mems", &resources.cpuset_mems)]
}

/// Whether a list such as `0-2,4` is valid and within the list `all`. The kernel joins adjacent
/// ranges in `all`, so each range of `list` must lie within a single one.
fn is_part_of(list: &str, all: &str) -> bool {
    let range = |text: &str| -> Option<RangeInclusive<u32>> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
    };
    let is_available = |part: RangeInclusive<u32>| {
        let mut available_ranges = all.split(',').filter_map(range);
        available_ranges.any(|whole| whole.contains(part.start()) && whole.contains(part.end()))
    };
    list.is_empty() || list.split(',').all(|part| range(part).is_some_and(is_available))
}

#[cfg(test)]
mod tests {
    use super::is_part_of;

    #[test]
    fn lists_are_compared_with_the_available_processors() {
        for (list, expected) in [
            ("", true),
            ("0", true),
            ("1-3,8", true),
            ("4", false),
            ("3-8", false),
            ("0,999", false),
            ("3-1", false),
            ("0,", false),
            ("all", false),
        ] {
            assert_eq!(is_part_of(list, "0-3,8"), expected, "{list}");
        }
    }
}
