//! Finds cgroups and mounts that removed containers have left behind.

use std::path::{Path, PathBuf};

fn mountinfo() -> String {
    std::fs::read_to_string("/proc/self/mountinfo").expect("/proc is mounted")
}

/// Existing cgroups with this relative path, in all hierarchies.
pub fn cgroups(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let mounts = mountinfo();
    // In mountinfo, the file system type follows " - ", and the fifth field is the mount point.
    let hierarchies = mounts.lines().filter(|line| line.contains(" - cgroup"));
    let mount_points = hierarchies.filter_map(|line| line.split(' ').nth(4));
    let cgroups = mount_points.map(|point| Path::new(point).join(&path));
    cgroups.filter(|cgroup| cgroup.exists()).collect()
}

/// Whether any mount mentions a directory: in its mount point, its source or its options.
pub fn has_mounts(dir: &Path) -> bool {
    mountinfo().contains(dir.to_str().expect("tests use plain paths"))
}
