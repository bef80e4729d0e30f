//! The container's `/dev`: a small tmpfs with the default devices.
//!
//! A node in a user namespace cannot create devices. It bind-mounts its own, as runc does.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, Uid, chmodat, chownat, makedev, mkdirat, mknodat, symlinkat,
    unlinkat,
};
use rustix::io::Errno;
use rustix::mount::MountAttrFlags;
use rustix::process::umask;
use this_process::is_in_user_namespace;

use super::mount::{NewMount, attach, clone_mount};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::{DeviceKind, DeviceNode};
use crate::state::ShimConfig;
use crate::user_namespace::{IdRange, host_id};

/// The default character devices as name, major and minor number. All have the mode 0666.
const DEVICES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];

/// Symbolic links with their targets.
const LINKS: [(&str, &str); 6] = [
    ("core", "/proc/kcore"),
    ("fd", "/proc/self/fd"),
    ("ptmx", "pts/ptmx"),
    ("stderr", "/proc/self/fd/2"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
];

/// Mount points for other file systems that every container has.
const DIRECTORIES: [&str; 2] = ["pts", "mqueue"];

/// Mounts `/dev` with this SELinux label, and creates the default devices, links and directories.
pub(super) fn mount(root: &ContainerRoot, label: Option<&str>) -> Result<()> {
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_STRICTATIME;
    let options = [("mode", "755"), ("size", "65536k")];
    let dev = NewMount::new("tmpfs", attributes)
        .options(&options)
        .labeled(label)
        .mount_on(root, "/dev")?;
    // In a user namespace, `add_all` attaches the default devices instead.
    let created_devices = if is_in_user_namespace() { &[][..] } else { &DEVICES[..] };
    for &(name, major, minor) in created_devices {
        let make = || -> rustix::io::Result<()> {
            let mode = Mode::from_raw_mode(0o666);
            mknodat(&dev, name, FileType::CharacterDevice, mode, makedev(major, minor))?;
            // The umask has reduced the mode.
            chmodat(&dev, name, mode, AtFlags::empty())
        };
        make().during(Step::Device, name)?;
    }
    // Some kernels are built without `/proc/kcore`.
    let has_core = Path::new("/proc/kcore").exists();
    for (name, target) in LINKS.into_iter().filter(|(name, _)| *name != "core" || has_core) {
        symlinkat(target, &dev, name).during(Step::Device, name)?;
    }
    for name in DIRECTORIES {
        mkdirat(&dev, name, Mode::from_raw_mode(0o755)).during(Step::Device, name)?;
    }
    Ok(())
}

/// On a node in a user namespace, clones the node's devices as bind mounts, each with its target.
/// Other nodes can create devices, so their list is empty. Called before the root is changed.
pub(super) fn open_for_binding(spec_devices: &[DeviceNode]) -> Result<Vec<(String, OwnedFd)>> {
    if !is_in_user_namespace() {
        return Ok(Vec::new());
    }
    let mut mounts = Vec::new();
    for (name, major, minor) in DEVICES {
        let target = format!("/dev/{name}");
        mounts.push(clone_device(target, FileType::CharacterDevice, makedev(major, minor))?);
    }
    for device in spec_devices {
        let number = makedev(device.major, device.minor);
        mounts.push(clone_device(device.path.clone(), file_type(device), number)?);
    }
    Ok(mounts)
}

fn clone_device(target: String, kind: FileType, device_number: u64) -> Result<(String, OwnedFd)> {
    // The node can have the device under another name.
    let found = find_device(Path::new(&target), kind, device_number)
        .or_else(|| find_device(Path::new("/dev"), kind, device_number));
    let Some(source) = found else {
        let reason = "a node in a user namespace can only use the devices in its own /dev";
        return Err(RuntimeError::refuse(Step::Device, target, reason));
    };
    let mount = clone_mount(rustix::fs::CWD, source).during(Step::Device, &target)?;
    Ok((target, mount))
}

/// Searches a device at a path and below. Skips links, and hidden entries such as LXC's `.lxc`.
fn find_device(path: &Path, kind: FileType, device_number: u64) -> Option<PathBuf> {
    let metadata = path.symlink_metadata().ok()?;
    if !metadata.is_dir() {
        let is_wanted =
            FileType::from_raw_mode(metadata.mode()) == kind && metadata.rdev() == device_number;
        return is_wanted.then(|| path.to_owned());
    }
    path.read_dir()
        .ok()?
        .flatten()
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .find_map(|entry| find_device(&entry.path(), kind, device_number))
}

/// Creates the devices of the spec or, in a user namespace, attaches those of [`open_for_binding`].
pub(super) fn add_all(
    root: &ContainerRoot,
    config: &ShimConfig,
    bind_mounts: &[(String, OwnedFd)],
) -> Result<()> {
    if !is_in_user_namespace() {
        return config.spec.devices.iter().try_for_each(|device| create(root, device, config.ids));
    }
    for (target, mount) in bind_mounts {
        attach(mount, root.mount_point(target, Leaf::File)?).during(Step::Device, target)?;
    }
    Ok(())
}

fn file_type(device: &DeviceNode) -> FileType {
    match device.kind {
        DeviceKind::Character => FileType::CharacterDevice,
        DeviceKind::Block => FileType::BlockDevice,
    }
}

/// Creates the file for a device of the host in the container, replacing an existing file.
fn create(root: &ContainerRoot, device: &DeviceNode, id_range: Option<IdRange>) -> Result<()> {
    let (parent, name) = match device.path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        parts => parts.unwrap_or(("/", &device.path)),
    };
    let dir = root.ensure(Step::Device, parent, Leaf::Directory)?;
    let kind = file_type(device);
    let mode = Mode::from_raw_mode(device.mode & 0o777);
    let uid = Uid::from_raw(host_id(id_range, device.uid)?);
    let gid = Gid::from_raw(host_id(id_range, device.gid)?);
    let make = || -> rustix::io::Result<()> {
        match unlinkat(&dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno),
        }
        // A later `chmodat` would follow a link, which another container can put here if the
        // directory is a shared `/dev/shm`. So the file is created with its final mode.
        let previous_umask = umask(Mode::empty());
        let created = mknodat(&dir, name, kind, mode, makedev(device.major, device.minor));
        umask(previous_umask);
        created?;
        chownat(&dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
    };
    make().during(Step::Device, &device.path)
}
