//! Enters the file system of a container, whether it runs or not. This changes the mount namespace
//! of the helper process, whose working directory must be the container's directory.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use archive::{Ids, Node};
use rustix::fs::{CWD, FlockOperation, Mode, OFlags, flock, openat};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::{FileError, FileMounts, MOUNTS_VARIABLE, Result, ids_of};
use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, RuntimeError, Step};
use crate::rootfs::stopped::{self, Access, View};
use crate::state::{
    self, ContainerProcesses, EXIT_FILE, STATE_FILE, STORED_FILES_FILE, StoredFiles, UPPER_DIR,
};
use crate::user_namespace::{self, IdRange};

/// The root of a container with its mounts, as the container sees it.
pub(super) struct ContainerFiles {
    pub(super) root: ContainerRoot,
    /// The mapping of owners in archives to owners on disk.
    pub(super) ids: Ids,
    /// The host IDs of the container's user namespace, if it has one.
    id_range: Option<IdRange>,
    /// Exists while this process changes the files of a container that does not run.
    _write_guard: Option<WriteGuard>,
}

/// A guard for writing to a container that does not run. Dropping it unmounts the files.
struct WriteGuard {
    container_dir: OwnedFd,
    /// Prevents the start of the container.
    _lock: OwnedFd,
}

impl WriteGuard {
    fn new(lock: OwnedFd) -> Result<Self> {
        let container_dir = openat(CWD, ".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
            .during(Step::Overlay, "the container's directory")?;
        Ok(Self { container_dir, _lock: lock })
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        // After an error, the leftovers are removed by the next write, or with the container.
        let _ = stopped::leave(&self.container_dir);
    }
}

impl ContainerFiles {
    /// Enters the container whose directory is the working directory.
    pub(super) fn open(access: Access<'_>) -> Result<Self> {
        if let Some(running) = Self::enter_running()? {
            return Ok(running);
        }
        // Readers mount the layers read-only, so they need not keep the container from starting.
        let lock = if access == Access::Read {
            None
        } else {
            Some(lock_files(Path::new("."), FlockOperation::LockExclusive)?)
        };
        // The container may have started while this process waited for the lock.
        if let Some(running) = Self::enter_running()? {
            return Ok(running);
        }
        let stored = read_stored_files()?;
        let mounts = match std::env::var(MOUNTS_VARIABLE) {
            Ok(json) => serde_json::from_str(&json).map_err(std::io::Error::from)?,
            // The daemon passes current mounts in this variable. Otherwise the stored ones apply.
            Err(_) => FileMounts {
                volumes: stored.volumes.clone(),
                binds: stored.mounts.clone(),
                readonly_rootfs: false,
            },
        };
        let write_guard = lock.map(WriteGuard::new).transpose()?;
        Ok(Self {
            root: stopped::enter(&stored, &mounts, access)?,
            ids: ids_of(stored.ids),
            id_range: stored.ids,
            _write_guard: write_guard,
        })
    }

    /// Enters the mount namespace of the container; `None` if it does not run. From outside of that
    /// namespace, replacing a file on which something is mounted would remove the mount.
    fn enter_running() -> Result<Option<Self>> {
        let here = Path::new(".");
        let state = state::read::<ContainerProcesses>(here, STATE_FILE)?;
        let Some(init) = state.map(|state| state.init) else { return Ok(None) };
        if here.join(EXIT_FILE).exists() {
            return Ok(None);
        }
        // The container can exit at any time, and any of these steps can fail then.
        let Some(pid) = Pid::from_raw(init.pid) else { return Ok(None) };
        let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return Ok(None) };
        // The root comes from the process, because the program can have called `chroot`.
        let Ok(root) = ContainerRoot::at_path(format!("/proc/{}/root", init.pid)) else {
            return Ok(None);
        };
        let Ok(id_range) = read_id_range(init.pid) else { return Ok(None) };
        // If the init process still exists, its PID was not reused while these files were opened.
        if !init.exists() {
            return Ok(None);
        }
        move_into_thread_name_spaces(process.as_fd(), ThreadNameSpaceType::MOUNT)
            .during(Step::Mount, "enter the container")?;
        Ok(Some(Self { root, ids: ids_of(id_range), id_range, _write_guard: None }))
    }

    /// Gives all files that this process creates from now on to the container's root user.
    pub(super) fn create_files_as_root(&self) -> Result<()> {
        let Some(id_range) = self.id_range else { return Ok(()) };
        Ok(user_namespace::create_files_as_root(id_range)?)
    }
}

/// The host IDs of the user namespace of a process; `None` if it is that of the node.
fn read_id_range(pid: i32) -> std::io::Result<Option<IdRange>> {
    let map = std::fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
    let is_of_node = map == std::fs::read_to_string("/proc/self/uid_map")?;
    // The columns are the first ID inside, the first ID outside and the number of IDs.
    Ok(match map.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [_, start, count, ..] if !is_of_node => format!("{start}:{count}").parse().ok(),
        _ => None,
    })
}

/// Keeps other processes from changing the files of a container that does not run, until the
/// returned descriptor is closed. `operation` selects whether this waits for the lock.
pub(crate) fn lock_files(
    dir: &Path,
    operation: FlockOperation,
) -> std::result::Result<OwnedFd, RuntimeError> {
    let upper = dir.join(UPPER_DIR);
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let lock = || -> rustix::io::Result<OwnedFd> {
        let descriptor = openat(CWD, &upper, flags, Mode::empty())?;
        flock(&descriptor, operation)?;
        Ok(descriptor)
    };
    lock().map_err(|errno| match errno {
        Errno::WOULDBLOCK => {
            let reason = "files are being copied to the container: try again";
            RuntimeError::refuse(Step::Overlay, UPPER_DIR, reason)
        }
        errno => RuntimeError::errno(Step::Overlay, upper.display(), errno),
    })
}

/// Reads the description of the container's files.
fn read_stored_files() -> Result<StoredFiles> {
    let stored = state::read(Path::new("."), STORED_FILES_FILE)?;
    stored.ok_or_else(|| FileError::Failed(format!("its {STORED_FILES_FILE} is missing")))
}

/// The files of a container without its mounts. Changes of a running container may be missing.
pub(super) struct Layers {
    /// Layer with the files that differ from the image.
    pub(super) upper: Node,
    /// The container's view: `upper` on top of the layers of the image.
    pub(super) merged: Node,
    pub(super) image: Node,
    pub(super) ids: Ids,
}

impl Layers {
    /// Mounts the layers of the container in the working directory, in a private mount namespace.
    pub(super) fn open() -> Result<Self> {
        let stored = read_stored_files()?;
        let View { upper, merged, image } = stopped::view(&stored)?;
        Ok(Self {
            upper: Node::new(upper)?,
            merged: Node::new(merged)?,
            image: Node::new(image)?,
            ids: ids_of(stored.ids),
        })
    }
}
