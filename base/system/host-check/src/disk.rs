//! The free space and the type of a file system.

use std::path::Path;

use types::finding::{Check, Finding};

const MIB: u64 = 1 << 20;
/// A file system is nearly full if less than a twentieth of its space or inodes is free. So that
/// large ones do not count as full too early, this threshold is at most 1 GiB, or 10,000 inodes.
const THRESHOLD_DIVISOR: u64 = 20;
const THRESHOLD_BYTES_MAX: u64 = 1024 * MIB;
const THRESHOLD_INODES_MAX: u64 = 10_000;
/// A file system is filling up from this share on, unless it is so large that much space is left.
const FILLING_PERCENT: u64 = 85;
const FILLING_BYTES_MAX: u64 = 20 * 1024 * MIB;

/// The use of a file system at one moment. As in `df`, the reserve of root does not count as free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// Zero for a file system without a fixed number of inodes.
    pub total_inodes: u64,
    pub free_inodes: u64,
}

impl Space {
    /// Measures the file system of `dir`.
    pub fn of(dir: &Path) -> std::io::Result<Self> {
        let stat = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Self {
            total_bytes: bytes(stat.f_blocks),
            used_bytes: bytes(stat.f_blocks.saturating_sub(stat.f_bfree)),
            free_bytes: bytes(stat.f_bavail),
            total_inodes: stat.f_files,
            free_inodes: stat.f_ffree,
        })
    }

    /// The used percentage of its bytes or of its inodes, whichever is higher.
    #[must_use]
    pub fn used_percent(self) -> u64 {
        let percent =
            |used: u64, free: u64| used.saturating_mul(100) / used.saturating_add(free).max(1);
        let used_inodes = self.total_inodes.saturating_sub(self.free_inodes);
        percent(self.used_bytes, self.free_bytes).max(percent(used_inodes, self.free_inodes))
    }

    /// Whether it will soon be nearly full. `before` is the previous answer, which only changes back
    /// with a margin, because each change is stored on all managers.
    #[must_use]
    pub fn is_filling(self, before: bool) -> bool {
        let percent = FILLING_PERCENT - if before { 2 } else { 0 };
        let bytes = FILLING_BYTES_MAX + if before { 1024 * MIB } else { 0 };
        let of_inodes = Self { used_bytes: 0, ..self }.used_percent();
        of_inodes >= percent || (self.used_percent() >= percent && self.free_bytes < bytes)
    }

    /// The space once files of this size have been deleted.
    #[must_use]
    pub fn after_freeing(self, bytes: u64) -> Self {
        let bytes = bytes.min(self.used_bytes);
        Self { used_bytes: self.used_bytes - bytes, free_bytes: self.free_bytes + bytes, ..self }
    }

    /// Whether it is not nearly full after a write of `bytes`.
    #[must_use]
    pub fn has_room_for(self, bytes: u64) -> bool {
        Self { free_bytes: self.free_bytes.saturating_sub(bytes), ..self }.shortage().is_none()
    }

    fn shortage(self) -> Option<String> {
        let Self { total_bytes, free_bytes, total_inodes, free_inodes, .. } = self;
        if free_bytes < (total_bytes / THRESHOLD_DIVISOR).min(THRESHOLD_BYTES_MAX) {
            return Some(format!("{} MiB of {} MiB left", free_bytes / MIB, total_bytes / MIB));
        }
        let lacks_inodes =
            free_inodes < (total_inodes / THRESHOLD_DIVISOR).min(THRESHOLD_INODES_MAX);
        lacks_inodes.then(|| format!("{free_inodes} of {total_inodes} inodes left"))
    }
}

/// Describes the space or inodes that are left, if the file system of `dir` has too few for new
/// tasks. `None` if it has enough, or cannot be queried.
#[must_use]
pub fn shortage(dir: &Path) -> Option<String> {
    Space::of(dir).ok()?.shortage()
}

/// [`Space::used_percent`] of the file system of `dir`.
pub fn used_percent(dir: &Path) -> std::io::Result<u64> {
    Space::of(dir).map(Space::used_percent)
}

/// The type of the file system of `dir`, such as `ext4`.
#[must_use]
pub fn file_system(dir: &Path) -> Option<String> {
    let mounts = std::fs::read("/proc/self/mounts").ok()?;
    type_of_mount(&String::from_utf8_lossy(&mounts), &dir.canonicalize().ok()?).map(str::to_owned)
}

/// `mounts` has the format of fstab(5). Of several mounts at the same path, the last is visible.
fn type_of_mount<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    let enclosing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace("\\040", " ");
        dir.starts_with(&point).then_some((point.len(), fields.next()?))
    });
    enclosing.max_by_key(|(length, _)| *length).map(|(_, name)| name)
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
        "on that node, run `swarmctl system prune --all`, find large volumes with `swarmctl system \
         df -v`, or enlarge the disk",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_space_is_neither_used_nor_free() {
        let space = Space { total_bytes: 1000, used_bytes: 20, free_bytes: 80, ..Space::default() };
        assert_eq!(space.used_percent(), 20);
        assert_eq!(Space { total_inodes: 10, free_inodes: 1, ..space }.used_percent(), 90);
        assert!(space.has_room_for(30) && !space.has_room_for(31));
    }

    #[test]
    fn disk_is_filling_from_85_percent_until_it_is_below_83() {
        for (used_gib, free_gib, before, expected) in [
            (84, 16, false, false),
            (85, 15, false, true),
            (83, 17, true, true),
            (82, 18, true, false),
            (900, 100, false, false),
        ] {
            let space = Space {
                used_bytes: used_gib << 30,
                free_bytes: free_gib << 30,
                ..Space::default()
            };
            assert_eq!(space.is_filling(before), expected, "{used_gib} {before}");
        }
        let few_inodes =
            Space { free_bytes: 1 << 40, total_inodes: 100, free_inodes: 15, ..Space::default() };
        assert!(few_inodes.is_filling(false));
    }

    #[test]
    fn the_innermost_and_latest_mount_counts() {
        let mounts = "a / ext4 rw\nb /my\\040disk xfs rw\nc /my\\040disk nfs4 rw\nd /var tmpfs rw";
        assert_eq!(type_of_mount(mounts, Path::new("/my disk/state")), Some("nfs4"));
        assert_eq!(type_of_mount(mounts, Path::new("/various")), Some("ext4"));
    }

    #[test]
    fn threshold_is_relative_with_upper_limit() {
        let file_system = |total_mib: u64, free_mib: u64, total_inodes, free_inodes| Space {
            total_bytes: total_mib * MIB,
            used_bytes: (total_mib - free_mib) * MIB,
            free_bytes: free_mib * MIB,
            total_inodes,
            free_inodes,
        };
        // The total and free MiB, then the total and free inodes.
        for (space, expected) in [
            (file_system(200, 10, 100, 5), None),
            (file_system(200, 9, 100, 5), Some("9 MiB of 200 MiB left")),
            (file_system(1_000_000, 1024, 0, 0), None),
            (file_system(1_000_000, 1023, 0, 0), Some("1023 MiB of 1000000 MiB left")),
            (file_system(200, 100, 100, 4), Some("4 of 100 inodes left")),
            (file_system(200, 100, 9_000_000, 10_000), None),
            (file_system(0, 0, 0, 0), None),
        ] {
            assert_eq!(space.shortage().as_deref(), expected);
        }
    }
}
