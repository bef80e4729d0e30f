//! Mounts the files of a container that does not run, for a process that reads or writes them.
//!
//! All mounts are in a mount namespace of this process, and end with it. Its working directory is
//! that of the container.

use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{chdir, chroot, umask};
use rustix::thread::UnshareFlags;
use types::container_spec::plain_path;

use super::overlay::Upper;
use super::{ROOTFS_DIR, etc, make_private, mask, mount, overlay, volume};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, Step};
use crate::files::FileMounts;
use crate::quota;
use crate::state::{StoredFiles, UPPER_DIR, WORK_DIR};
use crate::syscall;
use crate::user_namespace::{OwnNetwork, UserNamespace};
use crate::volume::VolumeMount;

/// Directory with the mount point and the work directory of a writable view. A later container has
/// its own.
const COPY_DIR: &str = "copy";

/// The purpose for which the files are mounted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access<'a> {
    Read,
    Write,
    /// Fills empty volumes, and makes no mount points.
    Fill,
    /// Makes the directories that the first start would, including this working directory.
    Prepare {
        cwd: &'a str,
    },
}

/// The root directories of a container's layers.
pub(crate) struct View {
    pub(crate) upper: OwnedFd,
    pub(crate) merged: OwnedFd,
    pub(crate) image: OwnedFd,
}

/// Mounts the writable layer on those of the image, and these alone. Both are read-only.
pub(crate) fn view(files: &StoredFiles) -> Result<View> {
    let _namespace = isolate(files, &[])?;
    let image = match files.layers.as_slice() {
        [only] => directory(only)?,
        layers => {
            overlay::mount_read_only(layers)?;
            let image = directory(Path::new(ROOTFS_DIR))?;
            unmount(ROOTFS_DIR, UnmountFlags::DETACH).during(Step::Mount, ROOTFS_DIR)?;
            image
        }
    };
    overlay::mount_read_only(&all_layers(files)?)?;
    Ok(View {
        upper: directory(Path::new(UPPER_DIR))?,
        merged: directory(Path::new(ROOTFS_DIR))?,
        image,
    })
}

/// Makes the files of a container the root of this process, with its volumes and bind mounts.
pub(crate) fn enter(
    files: &StoredFiles,
    given: &FileMounts,
    access: Access<'_>,
) -> Result<ContainerRoot> {
    // With the umask of the daemon, the users of the container could not enter new directories.
    umask(Mode::from_raw_mode(0o022));
    let file_systems = volume::mount_file_systems(&given.volumes)?;
    let namespace = isolate(files, &given.volumes)?;
    let mut mounts = Vec::with_capacity(given.binds.len() + given.volumes.len());
    for bind in &given.binds {
        mounts.push((bind.target.as_str(), mount::open(bind, None, files.ids)?));
    }
    let volumes = volume::open(&given.volumes, &file_systems, namespace.as_ref(), None)?;
    let root = enter_layers(files, access)?;
    if let Some(namespace) = namespace.filter(|_| access != Access::Read) {
        namespace.own_new_files()?;
    }
    let fills_etc =
        |volume: &VolumeMount| volume.copy && plain_path(&volume.target) == plain_path("/etc");
    if access != Access::Read && given.volumes.iter().any(fills_etc) {
        // The volume receives these mount points, because it can be read-only.
        for (target, _) in etc::FILES {
            root.ensure(Step::Mount, target, Leaf::File)?;
        }
    }
    volume::fill(&root, &volumes)?;
    for volume in volumes {
        mounts.push(volume.into_mount()?);
    }
    mounts.sort_by_key(|(target, ..)| target.split('/').filter(|part| !part.is_empty()).count());
    for (target, source) in mounts {
        let at = match access {
            // A container whose start has failed can have no directory for it.
            Access::Read => root.find(Step::Mount, target)?,
            Access::Fill => None,
            Access::Write | Access::Prepare { .. } => Some(root.mount_point(target, source.leaf)?),
        };
        if let Some(at) = at {
            source.attach(&at).during(Step::Mount, target)?;
        }
    }
    if let Access::Prepare { cwd } = access
        && !cwd.is_empty()
    {
        root.ensure(Step::Cwd, cwd, Leaf::Directory)?;
    }
    if given.readonly_rootfs {
        mask::write_protect_root().during(Step::Mask, "/")?;
    }
    Ok(root)
}

/// Makes the layers of a container the root of this process.
fn enter_layers(files: &StoredFiles, access: Access<'_>) -> Result<ContainerRoot> {
    let upper = match access {
        Access::Read => Upper::None,
        Access::Write => Upper::Durable,
        // After a crash of the machine, the start makes the directories again.
        Access::Fill | Access::Prepare { .. } => Upper::Volatile,
    };
    if upper == Upper::None {
        overlay::mount_read_only(&all_layers(files)?)?;
    } else {
        enter_copy_dir().during(Step::Overlay, COPY_DIR)?;
        overlay::mount(&files.layers, upper, None)?;
    }
    let enter = || -> rustix::io::Result<ContainerRoot> {
        chdir(ROOTFS_DIR)?;
        chroot(".")?;
        ContainerRoot::of_current_process()
    };
    enter().during(Step::PivotRoot, ROOTFS_DIR)
}

/// Unmounts the files after a writable view, and removes its directories. `home` is the
/// container's.
pub(crate) fn leave(home: impl AsFd) -> std::io::Result<()> {
    unmount("/", UnmountFlags::DETACH)?;
    files::remove_tree_at(home.as_fd(), COPY_DIR)
}

/// Separates the mounts of this process from those of the host, and gives the layers to the
/// container's users.
fn isolate(files: &StoredFiles, volumes: &[VolumeMount]) -> Result<Option<UserNamespace>> {
    syscall::unshare(UnshareFlags::NEWNS).during(Step::Mount, "namespace")?;
    make_private().during(Step::Mount, "make / private")?;
    make_dir(ROOTFS_DIR).during(Step::Mount, ROOTFS_DIR)?;
    let namespace = files.ids.map(|ids| UserNamespace::create(ids, OwnNetwork::No)).transpose()?;
    if let Some(namespace) = &namespace {
        let volumes = volumes.iter().filter_map(|volume| volume.data.layers());
        overlay::map_owners(namespace, files.layers.iter().chain(volumes.flatten()))?;
    }
    Ok(namespace)
}

/// The writable layer and those of the image.
fn all_layers(files: &StoredFiles) -> Result<Vec<PathBuf>> {
    let upper = std::fs::canonicalize(UPPER_DIR).during(Step::Overlay, UPPER_DIR)?;
    Ok([&[upper], files.layers.as_slice()].concat())
}

/// Changes to a directory in which overlayfs finds the writable layer and an empty work directory.
/// The container's own work directory can be marked as not cleanly unmounted.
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

fn directory(path: &Path) -> Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty()).during(Step::Overlay, path.display())
}
