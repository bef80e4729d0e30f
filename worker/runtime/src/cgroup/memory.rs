//! The memory that containers use, and that is left for further ones.
//!
//! Cached files count as free, because the kernel drops them before it kills a process.

use std::os::fd::OwnedFd;

use types::memory::NodeMemory;

use super::hierarchy::{Hierarchies, Version};
use super::{number_after, read_file, reserve};
use crate::error::{ErrorContext as _, Result, Step};

impl Hierarchies {
    /// The memory for the containers below `parent`. The machine limits it, and so can that cgroup
    /// and each one above it.
    pub(crate) fn node_memory(&self, parent: &str) -> Result<NodeMemory> {
        let total_bytes = reserve::node_limits().memory_bytes;
        let info =
            std::fs::read_to_string("/proc/meminfo").during(Step::Cgroup, "/proc/meminfo")?;
        let free_bytes = available_bytes(&info).unwrap_or(total_bytes).min(total_bytes);
        let mut memory = NodeMemory { total_bytes, free_bytes };
        let mut all = self.all.iter();
        let Some(hierarchy) =
            all.find(|hierarchy| self.version == Version::V2 || hierarchy.has("memory"))
        else {
            return Ok(memory);
        };
        let paths = std::iter::successors(Some(parent), |path| Some(path.rsplit_once('/')?.0));
        for path in paths {
            if let Some(dir) = hierarchy.open_parent(path)?
                && let Some(limited) = within_limit(&dir, self.version)
            {
                memory.total_bytes = memory.total_bytes.min(limited.total_bytes);
                memory.free_bytes = memory.free_bytes.min(limited.free_bytes);
            }
        }
        Ok(memory)
    }
}

fn available_bytes(meminfo: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The limit of a cgroup, and what is left of it. `None` without a limit or a memory controller.
fn within_limit(dir: &OwnedFd, version: Version) -> Option<NodeMemory> {
    let (limit, usage, caches) = match version {
        Version::V1 => (
            "memory.limit_in_bytes",
            "memory.usage_in_bytes",
            ["total_active_file", "total_inactive_file"],
        ),
        Version::V2 => ("memory.max", "memory.current", ["active_file", "inactive_file"]),
    };
    let number = |name: &str| read_file(dir, name).ok()?.trim().parse::<u64>().ok();
    let total_bytes = number(limit)?;
    let statistics = read_file(dir, "memory.stat").ok()?;
    let cached: u64 = caches.iter().filter_map(|key| number_after(&statistics, key)).sum();
    let used = number(usage)?.saturating_sub(cached);
    Some(NodeMemory { total_bytes, free_bytes: total_bytes.saturating_sub(used) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_files_count_as_free() {
        let temp = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(temp.path().join(name), text).unwrap();
        write("memory.current", "900\n");
        write("memory.stat", "anon 500\ninactive_file 300\nactive_file 50\n");
        let dir = OwnedFd::from(std::fs::File::open(temp.path()).unwrap());
        for (limit, expected) in [("1000\n", Some(450)), ("max\n", None)] {
            write("memory.max", limit);
            assert_eq!(within_limit(&dir, Version::V2).map(|memory| memory.free_bytes), expected);
        }
        assert_eq!(available_bytes("MemFree:  1 kB\nMemAvailable:    2 kB\n"), Some(2048));
    }
}
