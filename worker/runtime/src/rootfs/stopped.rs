//! Mounts the files of a container that does not run, for a process that reads or writes them.
//!
//! All mounts are in a mount namespace of this process, and end with it. Its working directory is
//! the container's directory on the host, which contains the writable layer.

use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{chdir, chroot, umask};
use rustix::thread::UnshareFlags;
use types::container_spec::plain_path;

use super::overlay::UpperLayer;
use super::{ROOTFS_DIR, etc, make_private, mask, mount, overlay, volume};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, Step};
use crate::files::FileMounts;
use crate::init::UMASK;
use crate::quota;
use crate::selinux::NO_LABEL;
use crate::state::{StoredFiles, UPPER_DIR, WORK_DIR};
use crate::syscall;
use crate::user_namespace::{OwnNetwork, UserNamespace};
use crate::volume::VolumeMount;

/// Directory with the mount point and the overlayfs work directory for writing to a stopped
/// container. They are separate from those that the container uses when it starts.
const COPY_DIR: &str = "copy";

/// The purpose for which the files are mounted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access<'a> {
    Read,
    Write,
    /// Only copies files of the image to empty volumes before a start. Creates no mount points.
    Fill,
    /// Like [`Self::Fill`] before the first start. Also creates the mount points, and the working
    /// directory unless `cwd` is empty.
    Prepare {
        cwd: &'a str,
    },
}

/// The root directories of a container's writable layer, of its image, and of both merged.
pub(crate) struct View {
    pub(crate) upper: OwnedFd,
    pub(crate) merged: OwnedFd,
    pub(crate) image: OwnedFd,
}

/// Makes two read-only mounts: the image alone, and the image with the writable layer on top.
pub(crate) fn view(stored: &StoredFiles) -> Result<View> {
    let no_volumes = &[];
    let _user_namespace = isolate(stored, no_volumes)?;
    let image = match stored.layers.as_slice() {
        // Without a writable layer, overlayfs needs at least two layers.
        [only] => open_directory(only)?,
        layers => {
            overlay::mount_read_only(layers)?;
            let image = open_directory(Path::new(ROOTFS_DIR))?;
            // The descriptor keeps the mount alive, and the mount point is free for the next one.
            unmount(ROOTFS_DIR, UnmountFlags::DETACH).during(Step::Mount, ROOTFS_DIR)?;
            image
        }
    };
    overlay::mount_read_only(&all_layers(stored)?)?;
    Ok(View {
        upper: open_directory(Path::new(UPPER_DIR))?,
        merged: open_directory(Path::new(ROOTFS_DIR))?,
        image,
    })
}

/// Makes the files of a container the root of this process, with its volumes and bind mounts.
pub(crate) fn enter(
    stored: &StoredFiles,
    file_mounts: &FileMounts,
    access: Access<'_>,
) -> Result<ContainerRoot> {
    // With the umask of the daemon, the users of the container could not enter new directories.
    umask(UMASK);
    let file_systems = volume::mount_file_systems(&file_mounts.volumes)?;
    let user_namespace = isolate(stored, &file_mounts.volumes)?;
    let no_labels = None;
    let mut mounts = Vec::with_capacity(file_mounts.binds.len() + file_mounts.volumes.len());
    for bind in &file_mounts.binds {
        mounts.push((bind.target.as_str(), mount::open_source(bind, no_labels, stored.ids)?));
    }
    let volumes =
        volume::open(&file_mounts.volumes, &file_systems, user_namespace.as_ref(), no_labels)?;
    let root = enter_layers(stored, access)?;
    if let Some(user_namespace) = user_namespace
        && access != Access::Read
    {
        user_namespace.create_files_as_root()?;
    }
    let fills_etc = |volume: &VolumeMount| volume.copy && plain_path(&volume.target) == "/etc";
    if access != Access::Read && file_mounts.volumes.iter().any(fills_etc) {
        // A volume on `/etc` may be read-only, so the mount points of `/etc/hosts` and the other
        // generated files are created in the image, from which `volume::fill` copies them.
        for (target, _source) in etc::FILES {
            root.ensure(Step::Mount, target, Leaf::File)?;
        }
    }
    volume::fill(&root, &volumes)?;
    for volume in volumes {
        mounts.push(volume.into_mount()?);
    }
    super::sort_parents_first(&mut mounts);
    for (target, source) in mounts {
        let mount_point = match access {
            // The mount point can be missing if the start has failed; the mount is then skipped.
            Access::Read => root.find(Step::Mount, target)?,
            Access::Fill => None,
            Access::Write | Access::Prepare { .. } => Some(root.mount_point(target, source.leaf)?),
        };
        if let Some(mount_point) = mount_point {
            source.attach(&mount_point).during(Step::Mount, target)?;
        }
    }
    if let Access::Prepare { cwd } = access
        && !cwd.is_empty()
    {
        root.ensure(Step::Cwd, cwd, Leaf::Directory)?;
    }
    if file_mounts.readonly_rootfs {
        mask::write_protect_root().during(Step::Mask, "/")?;
    }
    Ok(root)
}

/// Makes the layers of a container the root of this process.
fn enter_layers(stored: &StoredFiles, access: Access<'_>) -> Result<ContainerRoot> {
    let mount_writable = |upper| -> Result<()> {
        enter_copy_dir().during(Step::Overlay, COPY_DIR)?;
        overlay::mount(&stored.layers, upper, NO_LABEL)
    };
    match access {
        Access::Read => overlay::mount_read_only(&all_layers(stored)?)?,
        Access::Write => mount_writable(UpperLayer::Durable)?,
        // No sync is needed: if a crash loses the new mount points, the start creates them again.
        Access::Fill | Access::Prepare { .. } => mount_writable(UpperLayer::Volatile)?,
    }
    let enter = || -> rustix::io::Result<ContainerRoot> {
        chdir(ROOTFS_DIR)?;
        chroot(".")?;
        ContainerRoot::of_current_process()
    };
    enter().during(Step::PivotRoot, ROOTFS_DIR)
}

/// Unmounts the files after [`enter`] for writing, and removes [`COPY_DIR`].
pub(crate) fn leave(container_dir: impl AsFd) -> std::io::Result<()> {
    unmount("/", UnmountFlags::DETACH)?;
    files::remove_tree_at(container_dir.as_fd(), COPY_DIR)
}

/// Separates the mounts of this process from those of the host. If the container has a user
/// namespace, returns a new one with the same IDs, and maps the owners of the layers to them.
fn isolate(stored: &StoredFiles, volumes: &[VolumeMount]) -> Result<Option<UserNamespace>> {
    syscall::unshare(UnshareFlags::NEWNS).during(Step::Mount, "namespace")?;
    make_private().during(Step::Mount, "make / private")?;
    make_dir(ROOTFS_DIR).during(Step::Mount, ROOTFS_DIR)?;
    let namespace = stored.ids.map(|ids| UserNamespace::create(ids, OwnNetwork::No)).transpose()?;
    if let Some(namespace) = &namespace {
        let volume_layers = volumes.iter().filter_map(|volume| volume.data.layers());
        overlay::map_owners(namespace, stored.layers.iter().chain(volume_layers.flatten()))?;
    }
    Ok(namespace)
}

/// The writable layer and those of the image.
fn all_layers(stored: &StoredFiles) -> Result<Vec<PathBuf>> {
    let upper = std::fs::canonicalize(UPPER_DIR).during(Step::Overlay, UPPER_DIR)?;
    Ok([&[upper], stored.layers.as_slice()].concat())
}

/// Changes to a directory in which overlayfs finds the writable layer and an empty work directory.
/// Overlayfs refuses the container's own work directory after a `volatile` mount.
fn enter_copy_dir() -> std::io::Result<()> {
    // A previous process may have been killed.
    files::remove_tree(Path::new(COPY_DIR))?;
    make_dir(COPY_DIR)?;
    chdir(COPY_DIR)?;
    std::os::unix::fs::symlink(format!("../{UPPER_DIR}"), UPPER_DIR)?;
    make_dir(WORK_DIR)?;
    let work = Path::new(WORK_DIR);
    let upper = Path::new(UPPER_DIR);
    if quota::is_limited(upper) {
        // Overlayfs creates new files in the work directory first, so it needs the same quota.
        quota::share(work, upper).map_err(std::io::Error::other)?;
    }
    make_dir(ROOTFS_DIR)
}

fn make_dir(path: &str) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made,
    }
}

fn open_directory(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty()).during(Step::Overlay, path.display())
}
