//! The machine's cgroup hierarchies, the parent cgroup of all containers in them, and their mounts.
//!
//! A daemon started by a tool such as `ip netns exec` has a new `/sys` that hides the cgroup
//! mounts. Each hierarchy is then mounted again, detached: only its descriptor gives access to it.

use std::fmt;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsmount, fsopen, open_tree,
};
use this_process::mounts::{self, Mount};

use super::{open_dir, read_file, write_file};
use crate::error::{ErrorContext, Result, RuntimeError, Step};

/// Version 1 controllers in which containers have a cgroup. Some only have to be visible in the
/// container: Java ignores all of its limits if `cpuset` is missing.
const V1_CONTROLLERS: [&str; 8] =
    ["cpu", "cpuacct", "cpuset", "memory", "pids", "blkio", "freezer", "devices"];
/// `f_type` of a version 1 hierarchy, from `linux/magic.h`.
const CGROUP_MAGIC: u64 = 0x0027_e0eb;
/// `f_type` of the version 2 hierarchy, from `linux/magic.h`.
const CGROUP2_MAGIC: u64 = 0x6367_7270;

/// The hierarchies for containers.
#[derive(Debug)]
pub(crate) struct Hierarchies {
    pub(super) version: Version,
    pub(super) all: Vec<Hierarchy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V2,
}

/// State of a cgroup's freezer. A container with a frozen cgroup is *paused*.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FreezerState {
    Frozen,
    Thawed,
}

impl Version {
    /// The control file and its value for `state`; `None` in a hierarchy without a freezer.
    pub(super) fn freezer_setting(
        self,
        controllers: &[String],
        state: FreezerState,
    ) -> Option<(&'static str, &'static str)> {
        let is_frozen = state == FreezerState::Frozen;
        match self {
            Self::V1 if controllers.iter().any(|name| name == "freezer") => {
                Some(("freezer.state", if is_frozen { "FROZEN" } else { "THAWED" }))
            }
            Self::V1 => None,
            Self::V2 => Some(("cgroup.freeze", if is_frozen { "1" } else { "0" })),
        }
    }

    /// The state that all processes of a cgroup have reached; `None` if unreadable or unknown.
    pub(super) fn freezer_state(self, dir: impl AsFd) -> Option<FreezerState> {
        let (file, frozen, thawed) = match self {
            Self::V1 => ("freezer.state", "FROZEN", "THAWED"),
            Self::V2 => ("cgroup.events", "frozen 1", "frozen 0"),
        };
        let content = read_file(dir, file).ok()?;
        let has_line = |wanted: &str| content.lines().any(|line| line == wanted);
        if has_line(frozen) {
            return Some(FreezerState::Frozen);
        }
        has_line(thawed).then_some(FreezerState::Thawed)
    }
}

/// A tree of cgroups. Version 1 has one for each group of controllers, version 2 a single one.
#[derive(Debug)]
pub(super) struct Hierarchy {
    /// Its controllers; empty for version 2.
    pub(super) controllers: Vec<String>,
    root: Root,
}

/// Access to the root of a hierarchy.
#[derive(Debug)]
enum Root {
    Mounted(PathBuf),
    Detached(OwnedFd),
}

impl Hierarchies {
    /// Uses the visible cgroup mounts of this process, or else mounts the hierarchies again.
    pub(crate) fn detect() -> Result<Self> {
        let read = |path: &str| std::fs::read_to_string(path).during(Step::FindCgroups, path);
        let v1_hierarchies = parse_v1_hierarchies(&read("/proc/self/cgroup")?);
        let table = mounts::read(mounts::TABLE).during(Step::FindCgroups, mounts::TABLE)?;
        let mounts = cgroup_mounts(table, &v1_hierarchies);
        match Self::of_mounts(&mounts, is_visible) {
            Some(found) => Ok(found),
            None => Self::detached(&v1_hierarchies),
        }
    }

    /// Selects the visible hierarchies; `None` if none is usable. Prefers version 1, because its
    /// controllers are missing in version 2. Of several mounts of a hierarchy, the first is used.
    fn of_mounts(
        mounts: &[CgroupMount],
        is_visible: impl Fn(&CgroupMount) -> bool,
    ) -> Option<Self> {
        let mut v1: Vec<Hierarchy> = Vec::new();
        let mut v2 = None;
        for mount in mounts.iter().filter(|mount| is_visible(mount)) {
            let root = Root::Mounted(mount.point.clone());
            let controllers = mount.controllers.clone();
            match mount.version {
                Version::V2 => v2 = v2.or(Some(Hierarchy { controllers, root })),
                Version::V1 => {
                    let is_new = v1.iter().all(|earlier| earlier.controllers != controllers);
                    if is_new && has_needed_controller(&controllers) {
                        v1.push(Hierarchy { controllers, root });
                    }
                }
            }
        }
        if !v1.is_empty() {
            return Some(Self { version: Version::V1, all: v1 });
        }
        v2.map(|hierarchy| Self { version: Version::V2, all: vec![hierarchy] })
    }

    /// Creates detached mounts. Each of `v1_hierarchies` is given as the list of its controllers.
    fn detached(v1_hierarchies: &[Vec<String>]) -> Result<Self> {
        let mut hierarchies = Vec::new();
        for controllers in v1_hierarchies.iter().filter(|names| has_needed_controller(names)) {
            let subject = controllers.join(",");
            let root = mount_detached("cgroup", controllers).during(Step::FindCgroups, subject)?;
            let controllers = controllers.clone();
            hierarchies.push(Hierarchy { controllers, root: Root::Detached(root) });
        }
        if !hierarchies.is_empty() {
            return Ok(Self { version: Version::V1, all: hierarchies });
        }
        let root = mount_detached("cgroup2", &[]).during(Step::FindCgroups, "cgroup2")?;
        let hierarchy = Hierarchy { controllers: Vec::new(), root: Root::Detached(root) };
        Ok(Self { version: Version::V2, all: vec![hierarchy] })
    }

    /// Returns the cgroups `parent/id` of a container as mounts. Called in the container's mount
    /// namespace before its root is changed.
    pub(crate) fn views(&self, parent: &str, id: &str) -> Result<Vec<CgroupView>> {
        let mut views = Vec::with_capacity(self.all.len());
        for hierarchy in &self.all {
            let mount = match &hierarchy.root {
                Root::Mounted(point) => {
                    let path = point.join(parent).join(id);
                    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
                    Some(open_tree(CWD, &path, flags).during(Step::Mount, path.display())?)
                }
                Root::Detached(_) => None,
            };
            let controllers = hierarchy.controllers.clone();
            views.push(CgroupView { version: self.version, controllers, mount });
        }
        Ok(views)
    }

    /// Freezes or thaws the parent cgroup of all containers, if it exists.
    pub(crate) fn set_parent_freezer_state(&self, parent: &str, state: FreezerState) -> Result<()> {
        for hierarchy in &self.all {
            if let Some((file, value)) = self.version.freezer_setting(&hierarchy.controllers, state)
                && let Some(dir) = hierarchy.open_parent(parent)?
            {
                let subject = format!("{parent}/{file} of {hierarchy}");
                write_file(dir, file, value).during(Step::Cgroup, subject)?;
            }
        }
        Ok(())
    }

    /// Removes the parent cgroup of all containers and the ancestors created with it, if empty.
    pub(crate) fn remove_parent(&self, parent: &str) -> Result<()> {
        for hierarchy in &self.all {
            let root = hierarchy.root()?;
            let mut path = parent;
            loop {
                match unlinkat(&root, path, AtFlags::REMOVEDIR) {
                    Ok(()) | Err(Errno::NOENT) => {}
                    // The cgroup is in use, or the host has delegated it to this node and owns it.
                    Err(Errno::BUSY | Errno::ACCESS) => break,
                    Err(errno) => {
                        let subject = format!("{path} of {hierarchy}");
                        return Err(RuntimeError::errno(Step::Cgroup, subject, errno));
                    }
                }
                match path.rsplit_once('/') {
                    // The cgroup of a systemd service is left for systemd to remove.
                    Some((ancestor, _)) if !ancestor.ends_with(".service") => path = ancestor,
                    Some(_) | None => break,
                }
            }
        }
        Ok(())
    }
}

/// A container's cgroup in one hierarchy, as visible in the container.
#[derive(Debug)]
pub(crate) struct CgroupView {
    version: Version,
    /// Controllers of the hierarchy; empty for version 2.
    pub(crate) controllers: Vec<String>,
    /// Detached bind mount of the cgroup; `None` if the hierarchy has no visible mount to clone.
    mount: Option<OwnedFd>,
}

impl CgroupView {
    /// Returns the mount. Must be called in the container's cgroup namespace: if there is no bind
    /// mount, this mounts the hierarchy again, and a new mount shows the root of that namespace.
    pub(crate) fn into_mount(self) -> rustix::io::Result<OwnedFd> {
        match (self.mount, self.version) {
            (Some(mount), _) => Ok(mount),
            (None, Version::V1) => mount_detached("cgroup", &self.controllers),
            (None, Version::V2) => mount_detached("cgroup2", &[]),
        }
    }
}

impl Hierarchy {
    pub(super) fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|name| name == controller)
    }

    fn root(&self) -> Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match &self.root {
            Root::Mounted(path) => openat(CWD, path, flags, Mode::empty()),
            Root::Detached(mount) => openat(mount, ".", flags, Mode::empty()),
        }
        .during(Step::Cgroup, format!("the root of {self}"))
    }

    /// Opens or creates the parent cgroup of the containers. Returns it, and whether it is new.
    pub(super) fn make_parent(&self, parent: &str) -> Result<(OwnedFd, bool)> {
        let mut dir = self.root()?;
        let mut is_new = false;
        for name in parent.split('/') {
            let subject = || format!("{parent} of {self}");
            is_new = match self.make_child(&dir, name) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(errno) => return Err(RuntimeError::errno(Step::Cgroup, subject(), errno)),
            };
            dir = open_dir(&dir, name).during(Step::Cgroup, subject())?;
        }
        Ok((dir, is_new))
    }

    /// Creates a cgroup that accepts processes. An existing one gives `EXIST`, but gets its cpuset.
    pub(super) fn make_child(&self, parent: &OwnedFd, name: &str) -> rustix::io::Result<()> {
        let made = mkdirat(parent, name, Mode::from_raw_mode(0o755));
        if self.has("cpuset") && matches!(made, Ok(()) | Err(Errno::EXIST)) {
            inherit_cpuset(parent, &open_dir(parent, name)?)?;
        }
        made
    }

    /// Opens the parent cgroup of the containers, if it exists.
    pub(super) fn open_parent(&self, parent: &str) -> Result<Option<OwnedFd>> {
        match open_dir(self.root()?, parent) {
            Ok(dir) => Ok(Some(dir)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => {
                Err(RuntimeError::errno(Step::Cgroup, format!("{parent} of {self}"), errno))
            }
        }
    }

    /// Enables controllers from the root down to the containers' cgroups. Version 2 only. Returns
    /// the controllers that are not available.
    pub(super) fn enable_controllers(
        &self,
        parent: &str,
        wanted: &[&'static str],
    ) -> Result<Vec<&'static str>> {
        let mut dir = self.root()?;
        // Only the last level counts: a controller that an ancestor lacks is missing there too.
        let mut missing = enable_for_children(&dir, wanted);
        for name in parent.split('/') {
            dir = open_dir(&dir, name).during(Step::Cgroup, format!("{parent} of {self}"))?;
            missing = enable_for_children(&dir, wanted);
        }
        Ok(missing)
    }
}

/// Copies the settings that a new version 1 cpuset lacks: it accepts no process without CPUs and
/// memory nodes.
fn inherit_cpuset(parent: &OwnedFd, dir: &OwnedFd) -> rustix::io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        if read_file(dir, file)?.trim().is_empty() {
            write_file(dir, file, read_file(parent, file)?.trim())?;
        }
    }
    Ok(())
}

/// Enables controllers for the children of one version 2 cgroup. Returns the unavailable ones.
fn enable_for_children(dir: impl AsFd, wanted: &[&'static str]) -> Vec<&'static str> {
    let dir = dir.as_fd();
    // If the list is unreadable, the writes show which controllers are available.
    let enabled = read_file(dir, "cgroup.subtree_control").unwrap_or_default();
    let is_enabled = |name: &str| enabled.split_ascii_whitespace().any(|word| word == name);
    let enable = |name: &str| write_file(dir, "cgroup.subtree_control", &format!("+{name}"));
    let disabled = wanted.iter().copied().filter(|name| !is_enabled(name));
    disabled.filter(|name| enable(name).is_err()).collect()
}

impl fmt::Display for Hierarchy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.controllers.is_empty() {
            return f.write_str("the unified hierarchy");
        }
        write!(f, "the {} hierarchy", self.controllers.join(","))
    }
}

/// Whether containers need a cgroup in the version 1 hierarchy with these controllers.
fn has_needed_controller(controllers: &[String]) -> bool {
    controllers.iter().any(|name| V1_CONTROLLERS.contains(&name.as_str()))
}

/// Mounts an existing hierarchy as a detached mount.
fn mount_detached(fs_type: &str, controllers: &[String]) -> rustix::io::Result<OwnedFd> {
    let context = fsopen(fs_type, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for controller in controllers {
        fsconfig_set_flag(&context, controller.as_str())?;
    }
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

/// A cgroup file system in the mount table.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CgroupMount {
    version: Version,
    point: PathBuf,
    controllers: Vec<String>,
}

/// The cgroup file systems in a mount table.
///
/// The options of a version 1 mount contain its controllers, but also others, such as `seclabel`
/// with SELinux. Therefore only the controllers in `v1_hierarchies` count.
fn cgroup_mounts(table: Vec<Mount>, v1_hierarchies: &[Vec<String>]) -> Vec<CgroupMount> {
    let of_cgroups = |mount: Mount| -> Option<CgroupMount> {
        let version = match mount.file_system.as_str() {
            "cgroup" => Version::V1,
            "cgroup2" => Version::V2,
            _ => return None,
        };
        let options: Vec<&str> = mount.options.split(',').collect();
        let is_mounted_here = |controllers: &&Vec<String>| {
            controllers.iter().all(|name| options.contains(&name.as_str()))
        };
        let controllers = match version {
            Version::V1 => v1_hierarchies.iter().find(is_mounted_here).cloned().unwrap_or_default(),
            Version::V2 => Vec::new(),
        };
        Some(CgroupMount { version, point: mount.point, controllers })
    };
    table.into_iter().filter_map(of_cgroups).collect()
}

/// The controllers of each version 1 hierarchy in a `/proc/PID/cgroup`. Format: cgroups(7).
fn parse_v1_hierarchies(cgroup: &str) -> Vec<Vec<String>> {
    // A line is `ID:CONTROLLERS:PATH`. `name=` is no controller, and version 2 has an empty list.
    let is_controller = |name: &&str| !name.is_empty() && !name.contains('=');
    cgroup
        .lines()
        .filter_map(|line| line.split(':').nth(1))
        .map(|names| names.split(',').filter(is_controller).map(String::from).collect())
        .filter(|controllers: &Vec<String>| !controllers.is_empty())
        .collect()
}

/// Whether the mount point is not covered by another mount.
fn is_visible(mount: &CgroupMount) -> bool {
    let magic = match mount.version {
        Version::V1 => CGROUP_MAGIC,
        Version::V2 => CGROUP2_MAGIC,
    };
    rustix::fs::statfs(&mount.point).is_ok_and(|found| u64::try_from(found.f_type) == Ok(magic))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROC_CGROUP: &str = "9:name=systemd:/\n4:memory:/x\n3:net_cls:/\n1:cpu,cpuacct:/\n0::/\n";

    const HYBRID_MOUNTINFO: &str = "\
27 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard
31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:3 - cgroup cgroup rw,seclabel,cpu,cpuacct
33 31 0:30 / /sys/fs/cgroup/my\\040memory rw - cgroup cgroup rw,seclabel,memory
34 31 0:31 / /sys/fs/cgroup/net_cls rw - cgroup cgroup rw,net_cls
35 31 0:32 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd
36 31 0:33 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw,nsdelegate
";

    fn mounts() -> Vec<CgroupMount> {
        cgroup_mounts(mounts::parse(HYBRID_MOUNTINFO), &parse_v1_hierarchies(PROC_CGROUP))
    }

    #[test]
    fn hybrid_hierarchies_are_used_as_version_1() {
        let found = Hierarchies::of_mounts(&mounts(), |_| true).unwrap();
        assert_eq!(found.version, Version::V1);
        let names: Vec<_> =
            found.all.iter().map(|hierarchy| hierarchy.controllers.join("+")).collect();
        assert_eq!(names, ["cpu+cpuacct", "memory"]);
        assert!(matches!(&found.all[1].root,
            Root::Mounted(path) if path.to_str() == Some("/sys/fs/cgroup/my memory")));
    }

    #[test]
    fn version_2_is_used_if_only_it_is_visible() {
        let only_v2 = |mount: &CgroupMount| mount.version == Version::V2;
        let found = Hierarchies::of_mounts(&mounts(), only_v2).unwrap();
        assert_eq!(found.version, Version::V2);
        assert_eq!(found.all.len(), 1);
        assert!(Hierarchies::of_mounts(&mounts(), |_| false).is_none());
    }

    #[test]
    fn named_and_unified_hierarchies_are_ignored() {
        let hierarchies = parse_v1_hierarchies(PROC_CGROUP);
        let names: Vec<String> = hierarchies.iter().map(|list| list.join("+")).collect();
        assert_eq!(names, ["memory", "net_cls", "cpu+cpuacct"]);
    }
}
