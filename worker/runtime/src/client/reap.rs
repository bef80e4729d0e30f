//! Cleans up after a shim that has died, and determines the container's exit status. Blocking.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use files::failed_to;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, pidfd_send_signal};

use super::Error;
use super::shared::Shared;
use crate::error::{RuntimeError, Step};
use crate::state::{
    self, ContainerProcesses, EXIT_FILE, ExitStatus, Process, SHIM_LOG_FILE, STATE_FILE,
};

/// Maximum length of the quoted shim log in bytes.
const CRASH_REPORT_BYTES_MAX: usize = 2000;

/// Time limit for a killed process, or a shim that has closed its socket, to exit.
const EXIT_WAIT_MAX: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

/// Returns the exit status of a container whose shim has exited. If the shim did not record it,
/// kills the remaining processes, removes the cgroups and records [`Step::ShimDied`].
///
/// A shim that is running but does not respond is an error, because its container must keep
/// running.
pub(super) fn final_status(shared: &Shared, id: &str, dir: &Path) -> Result<ExitStatus, Error> {
    let failed = |fault| Error::of_container(id, fault);
    if let Some(status) = state::read::<ExitStatus>(dir, EXIT_FILE).map_err(failed)? {
        if status.is_of_dead_shim() {
            // Another caller has recorded this status, and may still be killing the processes. The
            // container only counts as exited when they are gone.
            remove_leftovers(shared, id, dir).map_err(failed)?;
        }
        return Ok(status);
    }
    // If the state file is unreadable, the closed socket is taken as proof that the shim is dead.
    if let Some(shim) = open_shim(dir)
        && !wait_for_exit(&shim)
    {
        let error =
            io::Error::new(io::ErrorKind::ConnectionReset, "it is running but does not respond");
        return Err(failed_to("communicate with the shim of", dir)(error).into());
    }
    // The shim may have recorded the exit status just before it exited.
    if let Some(status) = state::read(dir, EXIT_FILE).map_err(failed)? {
        return Ok(status);
    }
    let fallback = io::Error::other("it has exited, and its container with it");
    let fault = RuntimeError::refuse(Step::ShimDied, id, crash_report(dir, &fallback));
    let status = ExitStatus::of_error(fault, crate::syscall::now_ns());
    // The status is recorded before the cleanup, so that a shim that is still starting notices it
    // (it checks after creating its container). `write_first` keeps an existing status. On a full
    // disk the cleanup continues anyway, and the next caller records the status.
    let has_other_status = state::write_first(dir, EXIT_FILE, &status) == Ok(false);
    remove_leftovers(shared, id, dir).map_err(failed)?;
    if !has_other_status {
        return Ok(status);
    }
    let written = state::read(dir, EXIT_FILE).map_err(failed)?;
    Ok(written.unwrap_or(status))
}

/// Whether the shim of a container is known to run.
pub(super) fn is_shim_running(dir: &Path) -> bool {
    open_shim(dir).is_some_and(|shim| !wait_for_exit(&shim))
}

/// Sends a signal to the init process of a container without its shim, if that process is found.
pub(super) fn signal_init(dir: &Path, signal: i32) {
    if let Ok(Some(state)) = state::read::<ContainerProcesses>(dir, STATE_FILE)
        && let Some(init) = state.init.open()
    {
        // rustix has no safe way to name a real-time signal. The process may exit in between.
        let _ = pidfd_send_signal(&init, Signal::from_named_raw(signal).unwrap_or(Signal::TERM));
    }
}

/// Waits until the shim of an exited container has exited too, and removes remaining processes and
/// cgroups. The container's files stay.
pub(super) fn end_processes(shared: &Shared, id: &str, dir: &Path) -> Result<(), Error> {
    if let Some(shim) = open_shim(dir) {
        // Clients receive the exit status before the shim ends. If it is late, it is killed below.
        wait_for_exit(&shim);
    }
    remove_leftovers(shared, id, dir).map_err(|fault| Error::of_container(id, fault))
}

/// Removes everything of a container whose shim has exited.
pub(super) fn remove_container(shared: &Shared, id: &str, dir: &Path) -> Result<(), Error> {
    remove_leftovers(shared, id, dir).map_err(|fault| Error::of_container(id, fault))?;
    shared.trash.discard(dir);
    Ok(())
}

/// Kills the shim and all processes of the container, and removes its cgroups.
fn remove_leftovers(shared: &Shared, id: &str, dir: &Path) -> Result<(), RuntimeError> {
    // An unreadable state file must not keep the cgroup's processes alive.
    if let Ok(Some(state)) = state::read::<ContainerProcesses>(dir, STATE_FILE) {
        kill(state.shim);
        kill(state.init);
    }
    if let Some(cgroup) = shared.open_cgroup(id)? {
        cgroup.kill()?;
        cgroup.remove()?;
    }
    Ok(())
}

/// Opens a pidfd of the shim, if it exists and the state file is readable.
fn open_shim(dir: &Path) -> Option<OwnedFd> {
    state::read::<ContainerProcesses>(dir, STATE_FILE).ok()??.shim.open()
}

/// Kills a process and waits for its exit.
fn kill(process: Process) {
    if let Some(descriptor) = process.open() {
        // The process may exit in between. An unkillable process is reported by its cgroup.
        let _ = pidfd_send_signal(&descriptor, Signal::KILL);
        wait_for_exit(&descriptor);
    }
}

/// Waits up to [`EXIT_WAIT_MAX`], and returns whether the process has exited or is a zombie.
fn wait_for_exit(descriptor: &OwnedFd) -> bool {
    let mut watched = [PollFd::new(descriptor, PollFlags::IN)];
    poll(&mut watched, Some(&EXIT_WAIT_MAX)).is_ok_and(|count| count > 0)
}

/// Returns the beginning of the shim's log, or the text of `error` if there is no log.
pub(super) fn crash_report(dir: &Path, error: &io::Error) -> String {
    match std::fs::read(dir.join(SHIM_LOG_FILE)) {
        Ok(log) if !log.is_empty() => {
            let log = &log[..log.len().min(CRASH_REPORT_BYTES_MAX)];
            String::from_utf8_lossy(log).trim_end().to_owned()
        }
        Ok(_) | Err(_) => error.to_string(),
    }
}
