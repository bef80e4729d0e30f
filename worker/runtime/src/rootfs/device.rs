//! The container's `/dev`: a small tmpfs with the default devices.

use super::mount::Fresh;
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, Step};
use crate::spec::{DeviceKind, DeviceNode};
use crate::user_namespace::{IdRange, host_id};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, Uid, chmodat, chownat, makedev, mkdirat, mknodat, symlinkat,
    unlinkat,
};
use rustix::io::Errno;
use rustix::mount::MountAttrFlags;

/// Character devices with their numbers and mode 0666.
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

/// Creates `/dev` and fills it before it is attached.
pub(super) fn mount(root: &ContainerRoot, label: Option<&str>) -> Result<()> {
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_STRICTATIME;
    let options = [("mode", "755"), ("size", "65536k")];
    let dev = Fresh::new("tmpfs", attributes)
        .with(&options)
        .labeled(label)
        .mount_on(root, "/dev")?;
    for (name, major, minor) in DEVICES {
        let make = || -> rustix::io::Result<()> {
            let mode = Mode::from_raw_mode(0o666);
            mknodat(
                &dev,
                name,
                FileType::CharacterDevice,
                mode,
                makedev(major, minor),
            )?;
            // The umask has reduced the mode.
            chmodat(&dev, name, mode, AtFlags::empty())
        };
        make().during(Step::Device, name)?;
    }
    // Some kernels are built without it.
    let has_core = std::path::Path::new("/proc/kcore").exists();
    for (name, target) in LINKS
        .into_iter()
        .filter(|(name, _)| *name != "core" || has_core)
    {
        symlinkat(target, &dev, name).during(Step::Device, name)?;
    }
    for name in DIRECTORIES {
        mkdirat(&dev, name, Mode::from_raw_mode(0o755)).during(Step::Device, name)?;
    }
    Ok(())
}

/// Creates a device node of the host in the container. It replaces an existing file.
pub(super) fn add(root: &ContainerRoot, device: &DeviceNode, ids: Option<IdRange>) -> Result<()> {
    let (parent, name) = device.path.rsplit_once('/').unwrap_or(("", &device.path));
    let parent = if parent.is_empty() { "/" } else { parent };
    let dir = root.ensure(Step::Device, parent, Leaf::Directory)?;
    let kind = match device.kind {
        DeviceKind::Character => FileType::CharacterDevice,
        DeviceKind::Block => FileType::BlockDevice,
    };
    let mode = Mode::from_raw_mode(device.mode & 0o777);
    let uid = Uid::from_raw(host_id(ids, device.uid)?);
    let gid = Gid::from_raw(host_id(ids, device.gid)?);
    let make = || -> rustix::io::Result<()> {
        match unlinkat(&dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno),
        }
        mknodat(&dir, name, kind, mode, makedev(device.major, device.minor))?;
        chownat(&dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        // The umask has reduced the mode. Nothing runs in the container that could replace the file.
        chmodat(&dir, name, mode, AtFlags::empty())
    };
    make().during(Step::Device, &device.path)
}
