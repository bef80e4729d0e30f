//! Free disk space.

use std::path::Path;

use rustix::fs::StatVfs;
use types::host_check::{Check, Finding};

const MIB: u64 = 1 << 20;
/// A file system is nearly full if less than a twentieth of its space or inodes is free. So that
/// large ones do not count as full too early, this threshold is at most 1 GiB, or 10,000 inodes.
const THRESHOLD_DIVISOR: u64 = 20;
const THRESHOLD_BYTES_MAX: u64 = 1024 * MIB;
const THRESHOLD_INODES_MAX: u64 = 10_000;

/// Describes the space or inodes that are left, if the file system of `dir` has too few for new
/// tasks. `None` if it has enough, or cannot be queried.
#[must_use]
pub fn shortage(dir: &Path) -> Option<String> {
    shortage_of(&rustix::fs::statvfs(dir).ok()?)
}

/// The used percentage of the file system of `dir`, as `df` counts it: without the reserve of root.
pub fn used_percent(dir: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree);
    Ok(used.saturating_mul(100) / used.saturating_add(stat.f_bavail).max(1))
}

fn shortage_of(stat: &StatVfs) -> Option<String> {
    let free_bytes = stat.f_bavail * stat.f_frsize;
    let total_bytes = stat.f_blocks * stat.f_frsize;
    if free_bytes < (total_bytes / THRESHOLD_DIVISOR).min(THRESHOLD_BYTES_MAX) {
        return Some(format!("{} MiB of {} MiB left", free_bytes / MIB, total_bytes / MIB));
    }
    // A file system without a fixed number of inodes reports 0, so its threshold is 0 too.
    if stat.f_ffree < (stat.f_files / THRESHOLD_DIVISOR).min(THRESHOLD_INODES_MAX) {
        return Some(format!("{} of {} inodes left", stat.f_ffree, stat.f_files));
    }
    None
}

/// Checks the file system of the daemon's state directory.
#[must_use]
pub fn check(state_dir: &Path) -> Option<Finding> {
    // The directory is missing before the first start.
    let dir = state_dir.ancestors().find(|dir| dir.exists())?;
    let shortage = shortage(dir)?;
    Some(Finding::error(
        Check::Disk,
        format!("{shortage} in {}: the node accepts no new tasks", dir.display()),
        "run `swarmctl system prune --all`, remove unused services or enlarge the disk",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_is_relative_with_upper_limit() {
        const BLOCK: u64 = 4096;
        let file_system = |total_mib: u64, free_mib: u64, inodes: u64, free_inodes: u64| {
            let mut stat = rustix::fs::statvfs("/").unwrap(); // The type has no constructor.
            stat.f_frsize = BLOCK;
            stat.f_blocks = total_mib * MIB / BLOCK;
            stat.f_bavail = free_mib * MIB / BLOCK;
            stat.f_files = inodes;
            stat.f_ffree = free_inodes;
            stat
        };
        // The total and free MiB, then the total and free inodes.
        for (stat, expected) in [
            (file_system(200, 10, 100, 5), None),
            (file_system(200, 9, 100, 5), Some("9 MiB of 200 MiB left")),
            (file_system(1_000_000, 1024, 0, 0), None),
            (file_system(1_000_000, 1023, 0, 0), Some("1023 MiB of 1000000 MiB left")),
            (file_system(200, 100, 100, 4), Some("4 of 100 inodes left")),
            (file_system(200, 100, 9_000_000, 10_000), None),
            (file_system(0, 0, 0, 0), None),
        ] {
            assert_eq!(shortage_of(&stat).as_deref(), expected);
        }
    }
}
