//! Minimal init for `--init`: runs the program as its child, reaps orphans and forwards signals.

use std::os::fd::{AsRawFd, OwnedFd};

use rustix::process::{WaitOptions, WaitStatus, wait};
use types::container_spec::Signal;

use super::exec::Program;
use super::report;
use crate::error::{ErrorContext, Result, Step};
use crate::syscall::{self, Forked};

/// Runs the program as a child of this process, and exits with its exit code. `channel` is the
/// socket on which the shim receives the error if the program cannot be executed.
pub(super) fn run_as_child(
    channel: &OwnedFd,
    program: &Program,
) -> Result<std::convert::Infallible> {
    let all_signals: Vec<i32> = (1..=Signal::MAX).collect();
    syscall::block_signals(&all_signals).during(Step::Exec, "signals")?;
    // The container's seccomp filter is loaded by now, and may refuse `clone3`, which without
    // flags and cgroup does the same as `fork`.
    let child = match syscall::clone3(0, None).or_else(|_| syscall::fork()) {
        Ok(Forked::Parent(pid)) => pid,
        Ok(Forked::Child) => {
            syscall::reset_signals().during(Step::Exec, "signals")?;
            syscall::exit_now(report(channel, program.execute()))
        }
        Err(errno) => return Err(errno).during(Step::Clone, "the program's process"),
    };
    // The shim learns that the program runs when the last copy of the channel closes. So this
    // process closes its copy, with all other descriptors.
    debug_assert!(channel.as_raw_fd() > 2, "standard streams were connected before");
    syscall::close_from(0).during(Step::Exec, "descriptors")?;
    loop {
        if let Some(code) = reap(child) {
            syscall::exit_now(code);
        }
        let signal = syscall::next_signal(&all_signals);
        if signal != libc::SIGCHLD {
            // The child may have exited; the loop then ends with the next iteration.
            let _ = syscall::kill(child, signal);
        }
    }
}

/// Reaps exited processes. Returns the exit code of `child` if it was among them.
fn reap(child: i32) -> Option<i32> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid.as_raw_pid() == child => return Some(exit_code(status)),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return None,
        }
    }
}

/// The exit code as a shell reports it: 128 + the signal number for a killed process.
fn exit_code(status: WaitStatus) -> i32 {
    status
        .exit_status()
        .or_else(|| status.terminating_signal().map(|signal| 128 + signal))
        .unwrap_or(255)
}
