//! The container's terminal.

use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, minor, openat2};

use super::mount::{attach, clone_tree};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::TerminalSize;
use crate::syscall;

/// Both ends of a terminal.
pub(crate) struct Terminal {
    /// The master side of the pseudoterminal, which the shim uses.
    pub(crate) master: OwnedFd,
    /// The slave side, which the container's program uses.
    pub(crate) device: OwnedFd,
}

impl Terminal {
    /// Creates a terminal on a devpts. Both ends are opened by descriptor, because an image or a
    /// volume can replace their paths (CVE-2025-52565).
    pub(crate) fn create(devpts: &OwnedFd) -> rustix::io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // Only a mount can put another file at this name of a devpts.
        let master = openat2(devpts, "ptmx", flags, Mode::empty(), ResolveFlags::NO_XDEV)?;
        let device = syscall::open_terminal_device(&master)?;
        Ok(Self { master, device })
    }

    /// Creates the terminal of a new container, and mounts it on `/dev/console`.
    pub(super) fn create_console(
        root: &ContainerRoot,
        devpts: &OwnedFd,
        size: Option<TerminalSize>,
    ) -> Result<Self> {
        let terminal = Self::create(devpts).during(Step::Stdio, "terminal")?;
        if let Some(size) = size {
            size.apply_to(&terminal.master).during(Step::Stdio, "terminal")?;
        }
        let mount_point = root.ensure(Step::Stdio, "/dev/console", Leaf::File)?;
        let mount = clone_tree(&terminal.device).during(Step::Stdio, "/dev/console")?;
        attach(mount, &mount_point).during(Step::Stdio, "/dev/console")?;
        Ok(terminal)
    }
}

/// Opens `device`, the slave side of a terminal, again by its path in the current mount namespace,
/// so that programs can find its name with `ttyname`.
pub(crate) fn reopen_terminal(root: &ContainerRoot, device: &OwnedFd) -> Result<OwnedFd> {
    let expected = fstat(device).during(Step::Stdio, "terminal")?;
    let path = format!("/dev/pts/{}", minor(expected.st_rdev));
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::NOFOLLOW;
    let opened = root.open(path.as_str(), flags).during(Step::Stdio, &path)?;
    let found = fstat(&opened).during(Step::Stdio, &path)?;
    // The container can have replaced the path.
    if (found.st_dev, found.st_ino) != (expected.st_dev, expected.st_ino) {
        let reason = "it is not the container's terminal";
        return Err(RuntimeError::refuse(Step::Stdio, path, reason));
    }
    Ok(opened)
}
