//! The `/dev/shm` that containers with the same IPC namespace share.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::mount::{clone_mount, clone_tree};
use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::Namespace;

const SHM_PATH: &str = "/dev/shm";

/// Clones the `/dev/shm` of the host or container whose IPC namespace is shared; `None` for a new
/// namespace. Called before the root is changed.
pub(super) fn clone_shared(ipc: &Namespace) -> Result<Option<OwnedFd>> {
    match ipc {
        Namespace::Own => Ok(None),
        Namespace::Host => clone_mount(CWD, SHM_PATH).during(Step::Mount, SHM_PATH).map(Some),
        Namespace::Join(path) => {
            // The path is `/proc/PID/ns/ipc`, so the mount namespace of that process is next to it.
            let namespaces = path.parent().ok_or_else(|| {
                let reason = "it is not the namespace of a process";
                RuntimeError::refuse(Step::Mount, path.display(), reason)
            })?;
            let subject = format!("{SHM_PATH} of {}", path.display());
            clone_from_container(&namespaces.join("mnt"), &subject).map(Some)
        }
    }
}

/// Clones the mount of another container, which errors call `subject`. Only a process in its mount
/// namespace can do this.
fn clone_from_container(mount_namespace: &Path, subject: &str) -> Result<OwnedFd> {
    let open_file = |path: &Path, flags: OFlags| {
        let opened = openat(CWD, path, flags | OFlags::CLOEXEC, Mode::empty());
        opened.during(Step::Mount, subject)
    };
    let own_namespace = open_file(Path::new("/proc/self/ns/mnt"), OFlags::RDONLY)?;
    let other_namespace = open_file(mount_namespace, OFlags::RDONLY)?;
    let previous_cwd = open_file(Path::new("."), OFlags::PATH | OFlags::DIRECTORY)?;
    let enter = |target: &OwnedFd| {
        let entered = move_into_link_name_space(target.as_fd(), Some(LinkNameSpaceType::Mount));
        entered.during(Step::Mount, subject)
    };
    enter(&other_namespace)?;
    // The other container could have replaced the path by a link. An error is only returned after
    // this process is back in its own namespace.
    let cloned = ContainerRoot::of_current_process()
        .during(Step::Mount, subject)
        .and_then(|root| root.ensure_without_links(Step::Mount, SHM_PATH))
        .and_then(|shared| clone_tree(shared).during(Step::Mount, subject));
    enter(&own_namespace)?;
    // Entering a mount namespace resets the working directory.
    fchdir(&previous_cwd).during(Step::Mount, subject)?;
    cloned
}
