//! The `/dev/shm` that containers with the same IPC namespace share.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::mount::{detached, detached_tree};
use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::Namespace;

const PATH: &str = "/dev/shm";

/// Clones the mount that belongs to an IPC namespace; `None` for a new one. Called before the root
/// is changed.
pub(super) fn open(ipc: &Namespace) -> Result<Option<OwnedFd>> {
    match ipc {
        Namespace::Own => Ok(None),
        Namespace::Host => detached(CWD, PATH).during(Step::Mount, PATH).map(Some),
        Namespace::Join(path) => {
            // `/proc/PID/ns/ipc`
            let namespaces = path.parent().ok_or_else(|| {
                let reason = "it is not the namespace of a process";
                RuntimeError::refuse(Step::Mount, path.display(), reason)
            })?;
            let subject = format!("{PATH} of {}", path.display());
            of_container(&namespaces.join("mnt"), &subject).map(Some)
        }
    }
}

/// Clones the mount of another container. Only a process in its mount namespace can do this.
fn of_container(mounts: &Path, subject: &str) -> Result<OwnedFd> {
    let open = |path: &Path, flags: OFlags| {
        let opened = openat(CWD, path, flags | OFlags::CLOEXEC, Mode::empty());
        opened.during(Step::Mount, subject)
    };
    let own = open(Path::new("/proc/self/ns/mnt"), OFlags::RDONLY)?;
    let theirs = open(mounts, OFlags::RDONLY)?;
    let directory = open(Path::new("."), OFlags::PATH | OFlags::DIRECTORY)?;
    let enter = |mounts: &OwnedFd| {
        let entered = move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount));
        entered.during(Step::Mount, subject)
    };
    enter(&theirs)?;
    let cloned = ContainerRoot::of_current_process()
        .during(Step::Mount, subject)
        .and_then(|root| root.ensure_without_links(Step::Mount, PATH))
        .and_then(|shared| detached_tree(shared).during(Step::Mount, subject));
    enter(&own)?;
    fchdir(&directory).during(Step::Mount, subject)?;
    cloned
}
