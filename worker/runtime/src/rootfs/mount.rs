//! Creates detached mounts, which are in no directory tree yet, and attaches them by descriptor.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat, symlinkat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};
use this_process::mounts;

use super::RESTRICTED;
use super::attributes::{DetachedMount, adding, change_attached, write_protection};
use crate::cgroup::CgroupView;
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::selinux::{self, SelinuxLabels};
use crate::spec::{MountSource, Propagation, RuntimeMount};
use crate::syscall::{MountAttributes, Scope};
use crate::user_namespace::{IdRange, host_id};

/// As for `/tmp`, all users can create files, but only remove their own.
const TMPFS_MODE_DEFAULT: u32 = 0o1777;

/// Builder of a new instance of a file system, as opposed to a bind mount of an existing one.
pub(super) struct NewMount<'a> {
    fs_type: &'a str,
    options: &'a [(&'a str, &'a str)],
    attributes: MountAttrFlags,
    label: Option<&'a str>,
}

impl<'a> NewMount<'a> {
    pub(super) fn new(fs_type: &'a str, attributes: MountAttrFlags) -> Self {
        Self { fs_type, options: &[], attributes, label: None }
    }

    pub(super) fn options(self, options: &'a [(&'a str, &'a str)]) -> Self {
        Self { options, ..self }
    }

    /// All files get this SELinux label.
    pub(super) fn labeled(self, label: Option<&'a str>) -> Self {
        Self { label, ..self }
    }

    /// Creates it as a detached mount. An option with an empty value is a flag.
    pub(super) fn make(&self) -> rustix::io::Result<OwnedFd> {
        let context = fsopen(self.fs_type, FsOpenFlags::FSOPEN_CLOEXEC)?;
        if !self.options.iter().any(|(key, _)| *key == "source") {
            // Only displayed in lists of mounts.
            fsconfig_set_string(&context, "source", self.fs_type)?;
        }
        for (key, value) in self.options {
            if value.is_empty() {
                fsconfig_set_flag(&context, *key)?;
            } else {
                fsconfig_set_string(&context, *key, *value)?;
            }
        }
        if let Some(label) = self.label {
            fsconfig_set_string(&context, "context", label)?;
        }
        fsconfig_create(&context)?;
        fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, self.attributes)
    }

    /// Creates and attaches it at a path that must not contain symbolic links, because the runtime
    /// writes to files below it (as in CVE-2019-19921 and CVE-2026-41579).
    pub(super) fn mount_on(&self, root: &ContainerRoot, target: &str) -> Result<OwnedFd> {
        let subject = format!("{} on {target}", self.fs_type);
        let mount = self.make().during(Step::Mount, subject)?;
        attach_without_links(&mount, root, target)?;
        Ok(mount)
    }
}

/// Attaches a detached mount to a directory whose path contains no symbolic links.
pub(super) fn attach_without_links(
    mount: &OwnedFd,
    root: &ContainerRoot,
    target: &str,
) -> Result<()> {
    let mount_point = root.ensure_without_links(Step::Mount, target)?;
    attach(mount, &mount_point).during(Step::Mount, target)
}

/// Clones the mount at a path as a detached mount.
pub(super) fn clone_mount(
    dir: impl AsFd,
    path: impl rustix::path::Arg,
) -> rustix::io::Result<OwnedFd> {
    open_tree(dir, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)
}

/// Clones the directory of a descriptor with all mounts below it.
pub(super) fn clone_tree(fd: impl AsFd) -> rustix::io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    open_tree(fd, "", flags)
}

/// Attaches a detached mount to a file or directory.
pub(super) fn attach(mount: impl AsFd, mount_point: impl AsFd) -> rustix::io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(mount, "", mount_point, "", flags)
}

/// Creates or opens the source of a mount. Called before the root is changed. `ids` is the range of
/// host IDs of the container's user namespace, if it has one.
pub(super) fn open_source(
    mount: &RuntimeMount,
    labels: Option<&SelinuxLabels>,
    ids: Option<IdRange>,
) -> Result<DetachedMount> {
    let file_label = labels.map(|labels| labels.files.as_str());
    let target = &mount.target;
    check_target(target)?;
    let create = |new: NewMount<'_>| -> Result<DetachedMount> {
        let detached = new.make().during(Step::Mount, format!("{} on {target}", new.fs_type))?;
        Ok(DetachedMount::new(detached, Leaf::Directory))
    };
    match &mount.source {
        MountSource::Tmpfs { size_bytes, mode } => {
            let size = size_bytes.map(|bytes| bytes.to_string());
            let mode = format!("{:o}", mode.unwrap_or(TMPFS_MODE_DEFAULT));
            let mut options = vec![("mode", mode.as_str())];
            options.extend(size.as_deref().map(|size| ("size", size)));
            let attributes = RESTRICTED | read_only_flag(mount.readonly);
            create(NewMount::new("tmpfs", attributes).options(&options).labeled(file_label))
        }
        MountSource::Bind { path, propagation, recursive, writable_below, relabel } => {
            selinux::relabel_bind_source(path, *relabel, labels)?;
            let mut source = open_bind(mount, path, *propagation, *recursive)?;
            if mount.readonly {
                let scope = if *writable_below { Scope::Mount } else { Scope::Tree };
                source.change(write_protection(), scope).during(Step::Mount, target)?;
            }
            Ok(source)
        }
        MountSource::Filesystem { fs_type, source, options } => {
            let (mut attributes, fs_options) = split_options(options, ids)?;
            attributes |= read_only_flag(mount.readonly);
            let mut pairs: Vec<(&str, &str)> = fs_options
                .iter()
                .map(|option| option.split_once('=').unwrap_or((option, "")))
                .collect();
            if !source.is_empty() {
                pairs.push(("source", source));
            }
            // Only a tmpfs belongs to this container alone, so only it gets the container's label.
            let label = if fs_type == "tmpfs" { file_label } else { None };
            create(NewMount::new(fs_type, attributes).options(&pairs).labeled(label))
        }
    }
}

/// Separates the attributes of a mount from the options of its file system. The values of `uid=`
/// and `gid=` are converted from IDs of the container to IDs of the host.
fn split_options(
    options: &[String],
    ids: Option<IdRange>,
) -> Result<(MountAttrFlags, Vec<String>)> {
    let mut attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    let mut fs_options = Vec::new();
    for option in options {
        match option.split_once('=').unwrap_or((option.as_str(), "")) {
            ("suid", "") => attributes.remove(MountAttrFlags::MOUNT_ATTR_NOSUID),
            ("dev", "") => attributes.remove(MountAttrFlags::MOUNT_ATTR_NODEV),
            ("noexec", "") => attributes.insert(MountAttrFlags::MOUNT_ATTR_NOEXEC),
            ("noatime", "") => attributes.insert(MountAttrFlags::MOUNT_ATTR_NOATIME),
            ("nodiratime", "") => attributes.insert(MountAttrFlags::MOUNT_ATTR_NODIRATIME),
            ("strictatime", "") => attributes.insert(MountAttrFlags::MOUNT_ATTR_STRICTATIME),
            (name @ ("uid" | "gid"), id) => {
                let invalid = |_| RuntimeError::refuse(Step::Mount, option, "it must be a number");
                let id = host_id(ids, id.parse::<u32>().map_err(invalid)?)?;
                fs_options.push(format!("{name}={id}"));
            }
            _ => fs_options.push(option.clone()),
        }
    }
    // The kernel refuses `strictatime` together with `noatime`, and `mount` prefers `strictatime`.
    if attributes.contains(MountAttrFlags::MOUNT_ATTR_STRICTATIME) {
        attributes.remove(MountAttrFlags::MOUNT_ATTR_NOATIME);
    }
    Ok((attributes, fs_options))
}

fn open_bind(
    mount: &RuntimeMount,
    path: &Path,
    propagation: Propagation,
    recursive: bool,
) -> Result<DetachedMount> {
    let subject = format!("{} on {}", path.display(), mount.target);
    let refuse = |reason: &str| Err(RuntimeError::refuse(Step::Mount, &subject, reason));
    if !path.is_absolute() {
        return refuse("the source is not an absolute path");
    }
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    if recursive {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }
    let clone = open_tree(CWD, path, flags).during(Step::Mount, &subject)?;
    let leaf = Leaf::of(&clone).during(Step::Mount, &subject)?;
    let mut source = DetachedMount::new(clone, leaf);
    let propagation_flag = match propagation {
        Propagation::Private => libc::MS_PRIVATE,
        Propagation::Slave => libc::MS_SLAVE,
        // A clone of a shared mount is already a peer of it.
        Propagation::Shared if is_shared(path).during(Step::Mount, &subject)? => return Ok(source),
        Propagation::Shared => return refuse("the source is not on a shared mount"),
    };
    let attributes =
        MountAttributes { propagation: propagation_flag, ..MountAttributes::default() };
    source.change(attributes, Scope::Tree).during(Step::Mount, &subject)?;
    Ok(source)
}

/// Whether mounts below a path of the host propagate to other mounts of the same file system.
fn is_shared(path: &Path) -> std::io::Result<bool> {
    let handle = openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let fdinfo = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", handle.as_raw_fd()))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    Ok(mounts::read(mounts::TABLE)?.iter().any(|mount| Some(mount.id) == id && mount.is_shared))
}

/// Rejects a target whose text is invalid, before a volume is filled for it. Where the target leads
/// is checked by [`ContainerRoot::mount_point`].
pub(super) fn check_target(target: &str) -> Result<()> {
    let refuse = |reason: &str| Err(RuntimeError::refuse(Step::Mount, target, reason));
    if !target.starts_with('/') {
        return refuse("the target is not an absolute path");
    }
    let parts: Vec<&str> = target.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    match parts[..] {
        [] => refuse("cannot mount over the root directory"),
        ["proc"] => refuse("nothing can be mounted over /proc"),
        _ if parts.contains(&"..") => refuse("the target has a `..`"),
        _ => Ok(()),
    }
}

/// Mounts the container's cgroup of each hierarchy, with [`RESTRICTED`] and `extra_attributes`.
pub(super) fn mount_cgroups(
    root: &ContainerRoot,
    views: Vec<CgroupView>,
    extra_attributes: MountAttrFlags,
    label: Option<&str>,
) -> Result<()> {
    const TARGET: &str = "/sys/fs/cgroup";
    let attributes = adding(RESTRICTED | extra_attributes);
    let mut mounts = Vec::with_capacity(views.len());
    for view in views {
        let controllers = view.controllers.clone();
        let subject = format!("{TARGET}/{}", controllers.join(","));
        let mut mount =
            DetachedMount::new(view.into_mount().during(Step::Mount, subject)?, Leaf::Directory);
        mount.change(attributes, Scope::Mount).during(Step::Mount, TARGET)?;
        mounts.push((controllers, mount));
    }
    // Cgroup v2 has one hierarchy, without a list of controllers. It is mounted on `TARGET` itself.
    if let [(controllers, mount)] = mounts.as_slice()
        && controllers.is_empty()
    {
        let mount_point = root.ensure_without_links(Step::Mount, TARGET)?;
        return mount.attach(&mount_point).during(Step::Mount, TARGET);
    }
    let dir = NewMount::new("tmpfs", RESTRICTED)
        .options(&[("mode", "755")])
        .labeled(label)
        .mount_on(root, TARGET)?;
    for (controllers, mount) in &mounts {
        let name = controllers.join(",");
        let attach_hierarchy = || -> std::io::Result<()> {
            mkdirat(&dir, name.as_str(), Mode::from_raw_mode(0o755))?;
            mount.attach(openat(&dir, name.as_str(), OFlags::PATH, Mode::empty())?)?;
            // A combined hierarchy such as `cpu,cpuacct` gets a link for each of its controllers.
            for controller in controllers.iter().filter(|controller| **controller != name) {
                symlinkat(name.as_str(), &dir, controller.as_str())?;
            }
            Ok(())
        };
        attach_hierarchy().during(Step::Mount, format!("{TARGET}/{name}"))?;
    }
    change_attached(&dir, attributes).during(Step::Mount, TARGET)
}

pub(super) fn read_only_flag(readonly: bool) -> MountAttrFlags {
    if readonly { MountAttrFlags::MOUNT_ATTR_RDONLY } else { MountAttrFlags::empty() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_become_attributes_and_owners_on_the_host() {
        let options = ["mode=700", "noexec", "suid", "noatime", "uid=5"].map(String::from);
        let host_id_range = "100000:65536".parse().ok();
        let (attributes, fs_options) = split_options(&options, host_id_range).unwrap();
        let expected = MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOEXEC
            | MountAttrFlags::MOUNT_ATTR_NOATIME;
        assert_eq!(attributes, expected);
        assert_eq!(fs_options, ["mode=700", "uid=100005"]);
    }

    #[test]
    fn mounts_over_root_and_proc_are_rejected() {
        for (target, is_valid) in [
            ("/data", true),
            ("/dev/shm", true),
            ("/sys", true),
            ("/processes", true),
            ("/", false),
            ("//", false),
            ("/./", false),
            ("/proc", false),
            ("//proc/", false),
            ("/./proc", false),
            ("/data/../proc", false),
            ("data", false),
            ("", false),
        ] {
            assert_eq!(check_target(target).is_ok(), is_valid, "{target}");
        }
    }
}
