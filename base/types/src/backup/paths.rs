//! Absolute paths in backups, and those of them that no backup may have.

use std::path::Path;

use crate::ContainerSpec;
use crate::container_spec::{MountKind, clean_path};
use crate::volume_layout::is_data_path;

/// A restore would replace parts of the machine if a path was in one of these, or contained one.
const SYSTEM_PATHS: [&str; 19] = [
    "/bin",
    "/boot",
    "/etc/group",
    "/etc/passwd",
    "/etc/shadow",
    "/etc/ssh",
    "/etc/swarmd",
    "/etc/systemd",
    "/lib",
    "/lib64",
    "/sbin",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/bin",
    "/usr/sbin",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/lib/dpkg",
];
const DEFAULT_STATE_DIR: &str = "/var/lib/swarmd";

/// A path as its node has found it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedPath {
    pub path: String,
    /// The space that it occupies.
    pub bytes: u64,
    /// The reason why the node leaves it out, as a clause.
    pub refusal: Option<String>,
}

impl SavedPath {
    /// Larger data is only saved once its owner has named it.
    pub const UNNAMED_BYTES_MAX: u64 = 10 << 30;

    /// The result for a volume or a path that no user has named.
    #[must_use]
    pub fn unnamed(path: String, bytes: u64) -> Self {
        let refusal = (bytes > Self::UNNAMED_BYTES_MAX)
            .then(|| format!("it has {} GiB, and waits for your choice", bytes >> 30));
        Self { path, bytes, refusal }
    }

    /// Whether it is only left out because it is large.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.refusal.is_some() && self.bytes > Self::UNNAMED_BYTES_MAX
    }
}

/// The reason why a path can be neither saved nor restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PathRefusal {
    #[error("it is the root of the machine")]
    Root,
    #[error("it has files of the operating system or of Docker")]
    System,
    #[error("it has the swarm's own state, which `swarmctl backup setup` already saves")]
    State,
    #[error("it has a placeholder")]
    Placeholder,
}

impl PathRefusal {
    /// Judges a clean path by its text. Only its node knows where it leads.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        if path == "/" {
            Some(Self::Root)
        } else if overlap(path, DEFAULT_STATE_DIR) {
            Some(Self::State)
        } else if !is_data_path(path) || SYSTEM_PATHS.iter().any(|system| overlap(path, system)) {
            Some(Self::System)
        } else {
            path.contains("{{").then_some(Self::Placeholder)
        }
    }
}

/// Whether two paths are equal, or one contains the other.
pub fn overlap(left: impl AsRef<Path>, right: impl AsRef<Path>) -> bool {
    left.as_ref().starts_with(&right) || right.as_ref().starts_with(&left)
}

/// The clean sources of the bind mounts through which a container sees data, also only for reading.
pub fn bound_paths(container: &ContainerSpec) -> impl Iterator<Item = String> {
    let binds = container.mounts.iter().filter(|mount| mount.kind == MountKind::Bind);
    binds.map(|mount| clean_path(&mount.source)).filter(|path| is_data_path(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_machine_and_their_parents_are_refused() {
        for (paths, expected) in [
            ("/", Some(PathRefusal::Root)),
            ("/var /var/lib/swarmd /var/lib/swarmd/raft", Some(PathRefusal::State)),
            ("/etc /usr /usr/lib/x /proc/1 /var/lib/docker/volumes", Some(PathRefusal::System)),
            ("/srv/{{.Task.Slot}}", Some(PathRefusal::Placeholder)),
            ("/etc/pihole /var/lib/mysql /library /home/me", None),
        ] {
            for path in paths.split(' ') {
                assert_eq!(PathRefusal::of(path), expected, "{path}");
            }
        }
    }
}
