//! Mounts volumes and fills empty ones with the files of the image.
//!
//! The shim mounts volumes that are file systems, such as NFS, because the container's init process
//! is in another network namespace, from which their servers cannot be reached. The init process
//! opens all other volumes while it still sees the host. Paths in a volume are resolved inside it:
//! its content belongs to containers that may be running (CVE-2017-1002101, CVE-2021-25741).

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Dir, OFlags, fstat, stat};
use rustix::io::Errno;
use rustix::mount::{MountAttrFlags, UnmountFlags, unmount};
use rustix::process::{chdir, fchdir};

use super::attributes::{DetachedMount, write_protection};
use super::copy::{Syncing, fill_empty};
use super::mount::{NewMount, attach, check_target, clone_tree};
use super::overlay;
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::selinux::{self, SelinuxLabels};
use crate::state::ROOTFS_DIR;
use crate::syscall::{self, Forked, MountAttributes, Scope};
use crate::user_namespace::UserNamespace;
use crate::volume::{FileSystem, VolumeData, VolumeMount};

/// Time limit for mounting a file system. The server of a network file system may not respond.
const MOUNT_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

/// A volume that is ready to be attached.
pub(super) struct OpenVolume<'a> {
    spec: &'a VolumeMount,
    mount: OwnedFd,
    /// Whether it needs a file or a directory as mount point.
    leaf: Leaf,
    /// Whether it is on another device than the container's directory. Other machines may then
    /// mount it too, so a copy to it is synced.
    is_external: bool,
}

impl<'a> OpenVolume<'a> {
    /// Returns its target and mount, which is write-protected if the volume is read-only.
    pub(super) fn into_mount(self) -> Result<(&'a str, DetachedMount)> {
        let target = &self.spec.target;
        let mut mount = DetachedMount::new(self.mount, self.leaf);
        if self.spec.readonly || matches!(self.spec.data, VolumeData::Image(_)) {
            let attributes = MountAttributes {
                // With propagation, the node's later mounts would appear here as writable.
                propagation: libc::MS_PRIVATE,
                ..write_protection()
            };
            mount.change(attributes, Scope::Tree).during(Step::Mount, target)?;
        }
        Ok((target, mount))
    }
}

/// Returns a detached mount for each volume that is a file system, in the order of `volumes`.
pub(crate) fn mount_file_systems(volumes: &[VolumeMount]) -> Result<Vec<OwnedFd>> {
    let mut mounts = vec![];
    for volume in volumes {
        if let VolumeData::FileSystem(file_system) = &volume.data {
            let subject = format!("{} on {}", file_system.fs_type, volume.target);
            mounts.push(mount_with_timeout(file_system, &subject)?);
        }
    }
    Ok(mounts)
}

/// Mounts a file system in a process of its own, which can be killed.
fn mount_with_timeout(file_system: &FileSystem, subject: &str) -> Result<OwnedFd> {
    let (ours, theirs) = syscall::message_channel().during(Step::Mount, subject)?;
    let Forked::Parent(pid) = syscall::fork().during(Step::Mount, subject)? else {
        mount_and_reply(file_system, &theirs)
    };
    drop(theirs);
    let mut ready = [PollFd::new(&ours, PollFlags::IN)];
    // An error of `poll` counts as a timeout.
    let has_replied = poll(&mut ready, Some(&MOUNT_TIMEOUT)).is_ok_and(|count| count > 0);
    if !has_replied {
        // The child may have exited, or be stuck in the kernel, so it is not waited for.
        let _ = syscall::kill(pid, libc::SIGKILL);
        let reason = format!("no response within {} s", MOUNT_TIMEOUT.tv_sec);
        return Err(RuntimeError::refuse(Step::Mount, subject, reason));
    }
    let mut reply = [0; size_of::<i32>()];
    let mut mounts = vec![];
    let received = fd_socket::receive(&ours, &mut reply, &mut mounts);
    syscall::reap(pid);
    received.during(Step::Mount, subject)?;
    let errno = match (mounts.pop(), i32::from_le_bytes(reply)) {
        (Some(mount), _) => return Ok(mount),
        // The child has died without a reply.
        (None, 0) => Errno::IO,
        (None, number) => Errno::from_raw_os_error(number),
    };
    Err(RuntimeError::errno(Step::Mount, subject, errno))
}

/// Sends 0 with the mount, or the errno, and exits. The parent notices if this fails.
fn mount_and_reply(file_system: &FileSystem, socket: &OwnedFd) -> ! {
    let _ = syscall::die_with_parent();
    let _ = match create_mount(file_system) {
        Ok(mount) => fd_socket::send(socket, &0_i32.to_le_bytes(), &[mount.as_fd()]),
        Err(errno) => fd_socket::send(socket, &errno.raw_os_error().to_le_bytes(), &[]),
    };
    syscall::exit_now(0)
}

fn create_mount(file_system: &FileSystem) -> rustix::io::Result<OwnedFd> {
    let (attributes, mut options) = split_options(&file_system.options);
    if !file_system.device.is_empty() {
        options.push(("source", &file_system.device));
    }
    NewMount::new(&file_system.fs_type, attributes).options(&options).make()
}

/// Separates the options of any mount from those of the file system, where flags have no value.
fn split_options(options: &str) -> (MountAttrFlags, Vec<(&str, &str)>) {
    let mut attributes = MountAttrFlags::MOUNT_ATTR_NODEV;
    let mut fs_options = vec![];
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => attributes |= MountAttrFlags::MOUNT_ATTR_RDONLY,
            "nosuid" => attributes |= MountAttrFlags::MOUNT_ATTR_NOSUID,
            "noexec" => attributes |= MountAttrFlags::MOUNT_ATTR_NOEXEC,
            "noatime" => attributes |= MountAttrFlags::MOUNT_ATTR_NOATIME,
            "nodiratime" => attributes |= MountAttrFlags::MOUNT_ATTR_NODIRATIME,
            "strictatime" => attributes |= MountAttrFlags::MOUNT_ATTR_STRICTATIME,
            // These are defaults or only matter at boot. `dev` is ignored: volumes are `nodev`.
            "defaults" | "rw" | "suid" | "exec" | "dev" | "nodev" | "relatime" | "_netdev" => {}
            option => fs_options.push(option.split_once('=').unwrap_or((option, ""))),
        }
    }
    (attributes, fs_options)
}

/// Opens all volumes. `file_systems` is the result of [`mount_file_systems`] for them. The working
/// directory is the container's, and mounts of this process must no longer propagate to the host.
pub(super) fn open<'a>(
    volumes: &'a [VolumeMount],
    file_systems: &[OwnedFd],
    namespace: Option<&UserNamespace>,
    labels: Option<&SelinuxLabels>,
) -> Result<Vec<OpenVolume<'a>>> {
    let mut file_systems = file_systems.iter();
    let mut opened = Vec::with_capacity(volumes.len());
    for volume in volumes {
        let target = &volume.target;
        check_target(target)?;
        let mount = match &volume.data {
            VolumeData::Directory(path) | VolumeData::HostDirectory(path) => {
                let subject = format!("{} on {target}", path.display());
                // A directory that the host also uses keeps its labels.
                if let (VolumeData::Directory(_), Some(labels)) = (&volume.data, labels) {
                    selinux::share(path, &labels.shared).during(Step::Mount, &subject)?;
                }
                let volume_root = ContainerRoot::at_path(path).during(Step::Mount, subject)?;
                clone_part(&volume_root, volume)?
            }
            VolumeData::FileSystem(_) => {
                let mount = file_systems.next().ok_or(Errno::BADF).during(Step::Mount, target)?;
                let mount_point = ContainerRoot::at_path(ROOTFS_DIR).during(Step::Mount, target)?;
                attach(mount, mount_point).during(Step::Mount, target)?;
                clone_part_and_unmount(volume)?
            }
            VolumeData::Image(layers) => match layers.as_slice() {
                // Without a writable layer, overlayfs needs at least two layers.
                [only] => {
                    clone_part(&ContainerRoot::at_path(only).during(Step::Mount, target)?, volume)?
                }
                layers => {
                    overlay::mount_read_only(layers)?;
                    clone_part_and_unmount(volume)?
                }
            },
            // The overlay is mounted on `ROOTFS_DIR` in the working directory.
            VolumeData::Overlay { layers, scratch } => in_directory(scratch, || {
                let label = labels.map(|labels| labels.files.as_str());
                overlay::mount(layers, overlay::UpperLayer::ForImage, label)?;
                clone_part_and_unmount(volume)
            })?,
        };
        // Layers are already mapped, and a directory of the host keeps its owners.
        if let Some(namespace) = namespace
            && matches!(volume.data, VolumeData::Directory(_) | VolumeData::FileSystem(_))
        {
            let mapped = namespace.map_owners_if_supported(&mount);
            mapped.during(Step::Mount, format!("owners of {target}"))?;
        }
        let leaf = Leaf::of(&mount).during(Step::Mount, target)?;
        let container_dir = stat(".").during(Step::Mount, ".")?;
        opened.push(OpenVolume {
            is_external: fstat(&mount).during(Step::Mount, target)?.st_dev != container_dir.st_dev,
            spec: volume,
            mount,
            leaf,
        });
    }
    Ok(opened)
}

/// Runs `work` with another working directory.
fn in_directory<T>(dir: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let previous_cwd = ContainerRoot::at_path(".").during(Step::Mount, ".")?;
    chdir(dir).during(Step::Mount, dir.display())?;
    let result = work();
    fchdir(&previous_cwd).during(Step::Mount, ".")?;
    result
}

/// Clones the requested part of a volume, and unmounts the volume. The caller has mounted it on
/// [`ROOTFS_DIR`], because the kernel clones only from attached mounts.
fn clone_part_and_unmount(volume: &VolumeMount) -> Result<OwnedFd> {
    let volume_root = ContainerRoot::at_path(ROOTFS_DIR).during(Step::Mount, ROOTFS_DIR);
    let cloned = volume_root.and_then(|volume_root| clone_part(&volume_root, volume));
    unmount(ROOTFS_DIR, UnmountFlags::DETACH).during(Step::Mount, ROOTFS_DIR)?;
    cloned
}

/// Clones the requested part of a volume as a detached mount.
fn clone_part(volume_root: &ContainerRoot, volume: &VolumeMount) -> Result<OwnedFd> {
    let target = &volume.target;
    let subpath = &volume.subpath;
    if subpath.is_empty() {
        return clone_tree(volume_root).during(Step::Mount, target);
    }
    // In an image, absolute links refer to its own root.
    if !matches!(volume.data, VolumeData::Image(_)) && volume_root.is_escaped_by(subpath) {
        let reason = format!("a link on the subpath {subpath:?} leads out of the volume");
        return Err(RuntimeError::refuse(Step::Mount, target, reason));
    }
    let Some(found) = volume_root.find(Step::Mount, subpath)? else {
        let reason = format!("the volume has no file or directory {subpath:?}");
        return Err(RuntimeError::refuse(Step::Mount, target, reason));
    };
    clone_tree(found).during(Step::Mount, target)
}

/// Fills empty volumes with the files of the image. The image must be the root of this process,
/// with nothing mounted in it: otherwise a link in the image could lead to files of the kernel or
/// of another volume.
pub(super) fn fill(root: &ContainerRoot, volumes: &[OpenVolume<'_>]) -> Result<()> {
    let wants_copy = |volume: &&OpenVolume<'_>| volume.spec.copy && volume.leaf == Leaf::Directory;
    for volume in volumes.iter().filter(wants_copy) {
        let target = &volume.spec.target;
        let syncing = if volume.is_external { Syncing::Required } else { Syncing::Skipped };
        match root.open(target.as_str(), OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(files) if looks_like_mount_point(root, &files) => {}
            Ok(files) => fill_empty(&files, &volume.mount, syncing)
                .during(Step::Mount, format!("copy {target} of the image to its volume"))?,
            // The image has no such directory.
            Err(Errno::NOENT | Errno::NOTDIR) => {}
            Err(errno) => return Err(RuntimeError::errno(Step::Mount, target, errno)),
        }
    }
    Ok(())
}

/// Whether a directory of the image looks like a mount point that the runtime has created: empty,
/// owned by root, with mode 0755. Copying it would replace the owner that a user has given to an
/// empty volume. After an error it does not, and is copied.
fn looks_like_mount_point(root: &ContainerRoot, dir: &OwnedFd) -> bool {
    let check = || -> rustix::io::Result<bool> {
        let dir_stat = fstat(dir)?;
        let root_stat = fstat(root)?;
        let has_same_owner =
            (dir_stat.st_uid, dir_stat.st_gid) == (root_stat.st_uid, root_stat.st_gid);
        // Each directory contains `.` and `..`.
        let is_empty = Dir::read_from(dir)?.nth(2).is_none();
        Ok(has_same_owner && dir_stat.st_mode & 0o7777 == 0o755 && is_empty)
    };
    check().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_mounts_and_file_systems_are_separated() {
        use MountAttrFlags as Flags;
        let nodev = Flags::MOUNT_ATTR_NODEV;
        for (options, attributes, fs_options) in [
            ("", nodev, &[][..]),
            (
                "ro,nosuid,noatime",
                nodev
                    | Flags::MOUNT_ATTR_RDONLY
                    | Flags::MOUNT_ATTR_NOSUID
                    | Flags::MOUNT_ATTR_NOATIME,
                &[],
            ),
            (
                "rw,addr=10.0.0.1,nolock,vers=4.2,dev",
                nodev,
                &[("addr", "10.0.0.1"), ("nolock", ""), ("vers", "4.2")],
            ),
        ] {
            assert_eq!(split_options(options), (attributes, fs_options.to_vec()), "{options}");
        }
    }
}
