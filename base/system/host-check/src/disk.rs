//! Free disk space.

use std::path::Path;

use rustix::fs::StatVfs;
use types::host_check::Finding;

/// A file system is nearly full if less than a twentieth of it, and less than 1 GiB, is free.
const FREE_SHARE: u64 = 20;
const FREE_BYTES_MAX: u64 = 1 << 30;
/// Upper limit of the threshold for free inodes.
const FREE_FILES_MAX: u64 = 10_000;

/// The resource of which a nearly full file system has too little for new tasks. `None` also if its
/// state is unknown.
#[must_use]
pub fn shortage(dir: &Path) -> Option<String> {
    shortage_of(&rustix::fs::statvfs(dir).ok()?)
}

fn shortage_of(stat: &StatVfs) -> Option<String> {
    let free = stat.f_bavail * stat.f_frsize;
    let all = stat.f_blocks * stat.f_frsize;
    if free < (all / FREE_SHARE).min(FREE_BYTES_MAX) {
        return Some(format!("{} MiB of {} MiB left", free >> 20, all >> 20));
    }
    // Some file systems have no fixed number of inodes and report none.
    if stat.f_ffree < (stat.f_files / FREE_SHARE).min(FREE_FILES_MAX) {
        return Some(format!("{} of {} inodes left", stat.f_ffree, stat.f_files));
    }
    None
}

/// Checks the file system of the state directory.
#[must_use]
pub fn check(state_dir: &Path) -> Option<Finding> {
    // The directory is missing before the first start.
    let dir = state_dir.ancestors().find(|dir| dir.exists())?;
    let shortage = shortage(dir)?;
    Some(Finding::error(
        "disk",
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
        let stat = |all_mib: u64, free_mib: u64, files: u64, free_files: u64| {
            let mut stat = rustix::fs::statvfs("/").unwrap();
            stat.f_frsize = BLOCK;
            stat.f_blocks = (all_mib << 20) / BLOCK;
            stat.f_bavail = (free_mib << 20) / BLOCK;
            stat.f_files = files;
            stat.f_ffree = free_files;
            stat
        };
        for (stat, expected) in [
            (stat(200, 10, 100, 5), None),
            (stat(200, 9, 100, 5), Some("9 MiB of 200 MiB left")),
            (stat(1_000_000, 1024, 0, 0), None),
            (stat(1_000_000, 1023, 0, 0), Some("1023 MiB of 1000000 MiB left")),
            (stat(200, 100, 100, 4), Some("4 of 100 inodes left")),
            (stat(200, 100, 9_000_000, 10_000), None),
            (stat(0, 0, 0, 0), None),
        ] {
            assert_eq!(shortage_of(&stat).as_deref(), expected);
        }
    }
}
