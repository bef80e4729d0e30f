//! Access of the daemon to the network namespace of a running container.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use background::blocking;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};
use tokio::io::unix::AsyncFd;

use crate::state::Process;
use crate::syscall;

/// The network namespace of a running container. This handle does not keep the namespace alive.
#[derive(Debug)]
pub struct ContainerNetwork {
    /// A pidfd of the container's init process, which becomes readable when that exits.
    init: AsyncFd<OwnedFd>,
}

impl ContainerNetwork {
    /// The network of the container with this init process; `None` if it has exited.
    pub(super) fn of(init: Process) -> io::Result<Option<Self>> {
        let Some(pid) = Pid::from_raw(init.pid) else { return Ok(None) };
        let process = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(rustix::io::Errno::SRCH) => return Ok(None),
            process => process?,
        };
        // The PID may have been reused, so the process is verified after the pidfd was opened.
        if !init.exists() {
            return Ok(None);
        }
        let init = syscall::register_async(process)?;
        Ok(Some(Self { init }))
    }

    /// Creates a non-blocking socket in the container's network namespace.
    pub async fn socket(&self, family: AddressFamily, kind: SocketType) -> io::Result<OwnedFd> {
        let init = self.init.get_ref().try_clone()?;
        let create = move || {
            move_into_thread_name_spaces(init.as_fd(), ThreadNameSpaceType::NETWORK)?;
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            Ok(socket_with(family, kind, flags, None)?)
        };
        // A thread of its own, so that no other work of the daemon runs in the namespace.
        let created = blocking(move || std::thread::spawn(create).join()).await;
        created.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Waits until the container has exited.
    pub async fn ended(&self) {
        // Waiting only fails when the async runtime shuts down.
        let _ = self.init.readable().await;
    }
}
