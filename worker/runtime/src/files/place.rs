//! The file system of a container, whether it runs or not.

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
    self, ContainerProcesses, EXIT_FILE, FILES_FILE, STATE_FILE, StoredFiles, UPPER_DIR,
};
use crate::user_namespace::{IdRange, own_new_files};

/// The root of a container with its mounts, as the container sees it.
pub(super) struct ContainerFiles {
    pub(super) root: ContainerRoot,
    /// The mapping of owners in archives to owners on disk.
    pub(super) ids: Ids,
    /// The host IDs of the container's user namespace, if it has one.
    range: Option<IdRange>,
    /// Exists while this process changes the files of a container that does not run.
    _write_guard: Option<StoppedWrite>,
}

/// A guard for writing to a container that does not run. Dropping it unmounts the files.
struct StoppedWrite {
    container_dir: OwnedFd,
    /// Prevents the start of the container.
    _lock: OwnedFd,
}

impl StoppedWrite {
    fn new(lock: OwnedFd) -> Result<Self> {
        let container_dir = openat(CWD, ".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
            .during(Step::Overlay, "the container's directory")?;
        Ok(Self { container_dir, _lock: lock })
    }
}

impl Drop for StoppedWrite {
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
        let lock = if access == Access::Read {
            None
        } else {
            Some(lock_files(Path::new("."), FlockOperation::LockExclusive)?)
        };
        // The container may have started while this process waited for the lock.
        if let Some(running) = Self::enter_running()? {
            return Ok(running);
        }
        let files = read_stored_files()?;
        let mounts = match std::env::var(MOUNTS_VARIABLE) {
            Ok(json) => serde_json::from_str(&json).map_err(std::io::Error::from)?,
            // The daemon has sent no mounts, so those of the last run apply.
            Err(_) => FileMounts {
                volumes: files.volumes.clone(),
                binds: files.mounts.clone(),
                readonly_rootfs: false,
            },
        };
        let write_guard = lock.map(StoppedWrite::new).transpose()?;
        Ok(Self {
            root: stopped::enter(&files, &mounts, access)?,
            ids: ids_of(files.ids),
            range: files.ids,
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
        let open = || -> std::io::Result<Option<(OwnedFd, ContainerRoot, Option<IdRange>)>> {
            let Some(pid) = Pid::from_raw(init.pid) else { return Ok(None) };
            let process = pidfd_open(pid, PidfdFlags::empty())?;
            // The root comes from the process, because the program can have called `chroot`.
            let root = ContainerRoot::at(format!("/proc/{}/root", init.pid))?;
            let uid_map = std::fs::read_to_string(format!("/proc/{}/uid_map", init.pid))?;
            // If the container shares the user namespace of the node, its map is that of the node.
            let is_of_node = uid_map == std::fs::read_to_string("/proc/self/uid_map")?;
            let range = if is_of_node { None } else { parse_uid_map(&uid_map) };
            // If the init process still exists, its PID was not reused while these files were
            // opened.
            Ok(init.exists().then_some((process, root, range)))
        };
        // The container can exit at any time.
        let Ok(Some((process, root, range))) = open() else { return Ok(None) };
        move_into_thread_name_spaces(process.as_fd(), ThreadNameSpaceType::MOUNT)
            .during(Step::Mount, "enter the container")?;
        Ok(Some(Self { root, ids: ids_of(range), range, _write_guard: None }))
    }

    /// Gives all files that this process creates from now on to the container's root user.
    pub(super) fn own_new_files(&self) -> Result<()> {
        Ok(self.range.map_or(Ok(()), own_new_files)?)
    }
}

/// Parses `/proc/PID/uid_map`, whose columns are the first ID inside, the first ID outside and the
/// number of IDs. Returns `None` for the user namespace of the host.
fn parse_uid_map(map: &str) -> Option<IdRange> {
    let mut numbers = map.split_ascii_whitespace().skip(1);
    format!("{}:{}", numbers.next()?, numbers.next()?).parse().ok()
}

/// Prevents other processes from changing the files of a container that does not run.
pub(crate) fn lock_files(
    dir: &Path,
    operation: FlockOperation,
) -> std::result::Result<OwnedFd, RuntimeError> {
    let upper = dir.join(UPPER_DIR);
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let lock = || -> rustix::io::Result<OwnedFd> {
        let upper = openat(CWD, &upper, flags, Mode::empty())?;
        flock(&upper, operation)?;
        Ok(upper)
    };
    lock().map_err(|errno| match errno {
        Errno::WOULDBLOCK => {
            let reason = "files are being copied to the container: try again";
            RuntimeError::refuse(Step::Overlay, UPPER_DIR, reason)
        }
        errno => RuntimeError::errno(Step::Overlay, upper.display(), errno),
    })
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

/// Reads the description of the container's files from the working directory.
fn read_stored_files() -> Result<StoredFiles> {
    state::read(Path::new("."), FILES_FILE)?.ok_or(FileError::EarlierVersion)
}

impl Layers {
    /// Mounts the layers of the container in the working directory, in a private mount namespace.
    pub(super) fn open() -> Result<Self> {
        let files = read_stored_files()?;
        let View { upper, merged, image } = stopped::view(&files)?;
        Ok(Self {
            upper: Node::new(upper)?,
            merged: Node::new(merged)?,
            image: Node::new(image)?,
            ids: ids_of(files.ids),
        })
    }
}
