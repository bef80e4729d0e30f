//! The node of a stack with Compose's rules, and the reports of the machines about its paths.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::container_spec::{ContainerSpec, Mount, MountKind, clean_path};
use crate::volume_layout::is_data_path;
use crate::{NodeId, Version};

/// Paths that say nothing about the node of an application, besides those that hold no data at all.
const SYSTEM_PATHS: [&str; 26] = [
    "/bin",
    "/boot",
    "/dev/disk",
    "/dev/fuse",
    "/dev/kmsg",
    "/dev/log",
    "/dev/net",
    "/dev/null",
    "/dev/random",
    "/dev/shm",
    "/dev/urandom",
    "/dev/zero",
    "/etc/group",
    "/etc/hostname",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/ssl/certs",
    "/lib",
    "/lib64",
    "/sbin",
    "/usr/bin",
    "/usr/lib",
    "/usr/sbin",
    "/usr/share",
    "/var/lib/containerd",
    "/var/lib/docker",
];
/// Directories of the system that can also contain the paths of applications.
const SYSTEM_PARENTS: [&str; 5] = ["/dev", "/etc", "/tmp", "/usr", "/var"];

/// Where a stack belongs. Managers of release 0.4 ignore it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Home {
    /// The node that the first deployment or the last `stack move` has selected.
    pub node: Option<NodeId>,
    /// The services that need a device of a node or read its files, by their names.
    pub readers: BTreeMap<String, NodeId>,
    /// The version of the store at the last `stack move`. Earlier tasks do not show where a path is.
    pub since: Version,
    /// The move of volumes at whose switch the rest of the stack follows them.
    pub move_id: Option<u64>,
}

/// The answers of the nodes to a client that is about to deploy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The paths that the client has asked for: those that the stack does not use yet.
    pub paths: BTreeSet<String>,
    pub answers: BTreeMap<NodeId, FoundPaths>,
    /// The nodes that are down, or have failed to answer.
    pub silent_nodes: BTreeSet<NodeId>,
    /// The nodes on which Docker has volumes or containers of the project.
    pub docker_nodes: BTreeSet<NodeId>,
}

impl Survey {
    /// The nodes on which a path exists, and is no empty directory.
    #[must_use]
    pub fn nodes_with(&self, path: &str) -> BTreeSet<NodeId> {
        let holders = self.answers.iter().filter(|(_, found)| found.content(path).is_some());
        holders.map(|(node, _)| *node).collect()
    }

    /// Whether several nodes have answered, and each of them has this path.
    #[must_use]
    pub fn is_everywhere(&self, path: &str) -> bool {
        self.answers.len() > 1 && self.nodes_with(path).len() == self.answers.len()
    }

    /// Whether several nodes have this path, and do not all see the same file system there.
    #[must_use]
    pub fn has_copies(&self, path: &str) -> bool {
        BTreeSet::from_iter(self.answers.values().filter_map(|found| found.content(path))).len() > 1
    }
}

/// Those of the requested paths that exist on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundPaths {
    pub paths: BTreeMap<String, FoundPath>,
}

impl FoundPaths {
    /// The identity of a path, unless it is missing or an empty directory.
    #[must_use]
    pub fn content(&self, path: &str) -> Option<u64> {
        self.paths.get(path).filter(|found| !found.is_empty).map(|found| found.identity)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FoundPath {
    /// Whether it is a directory without entries.
    pub is_empty: bool,
    /// It is equal on the nodes that mount the path from the same file server.
    pub identity: u64,
}

/// A path or a device that a container needs from its node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodePath {
    pub path: String,
    pub access: Access,
    /// Whether the node creates a directory there if the path is missing.
    pub is_created: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Device,
    Read,
    Write,
}

/// The source of a bind mount, or the directory or device to which the options of a volume lead.
#[must_use]
pub fn path_on_node(mount: &Mount) -> Option<String> {
    if mount.kind == MountKind::Bind {
        return Some(clean_path(&mount.source));
    }
    let driver = &mount.volume.driver_config;
    let device = driver.options.get("device").filter(|device| device.starts_with('/'))?;
    (driver.binds_to_node() == Some(true)).then(|| clean_path(device))
}

/// The absolute paths and the devices of a container, without those of the system.
pub fn node_paths(container: &ContainerSpec) -> impl Iterator<Item = NodePath> {
    let mounted = container.mounts.iter().filter_map(|mount| {
        let path = path_on_node(mount)?;
        let access = if path.starts_with("/dev/") {
            Access::Device
        } else if !is_data_path(&path) {
            return None;
        } else if mount.read_only {
            Access::Read
        } else {
            Access::Write
        };
        Some(NodePath { path, access, is_created: mount.bind.create_mountpoint })
    });
    let devices = container.devices.iter().filter(|device| !device.is_cdi());
    let devices_as_paths = devices.map(|device| NodePath {
        path: clean_path(&device.path_on_host),
        access: Access::Device,
        is_created: false,
    });
    mounted.chain(devices_as_paths).filter(|NodePath { path, .. }| {
        path.starts_with('/')
            && !path.contains("{{")
            && !SYSTEM_PARENTS.contains(&path.as_str())
            && !SYSTEM_PATHS.iter().any(|prefix| Path::new(path).starts_with(prefix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_the_system_say_nothing_about_a_node() {
        for (source, expected) in [
            ("/movies/", Some(Access::Read)),
            ("/etc/letsencrypt", Some(Access::Read)),
            ("/library", Some(Access::Read)),
            ("/dev/bus/usb", Some(Access::Device)),
            ("/", None),
            ("/dev", None),
            ("/etc", None),
            ("/dev/net/tun", None),
            ("/etc/localtime", None),
            ("/var/lib/docker/containers", None),
            ("/var/run/docker.sock", None),
            ("/srv/{{.Task.Slot}}", None),
        ] {
            let mount = Mount {
                kind: MountKind::Bind,
                source: source.to_owned(),
                read_only: true,
                ..Mount::default()
            };
            let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
            assert_eq!(node_paths(&container).next().map(|used| used.access), expected, "{source}");
        }
    }
}
