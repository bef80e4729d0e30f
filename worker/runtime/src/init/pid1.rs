//! Minimal init for `--init`: runs the program as its child, reaps orphans and forwards signals.

use std::os::fd::{AsRawFd, OwnedFd};

use rustix::process::{WaitOptions, wait};
use types::container_spec::Signal;

use super::exec::Program;
use super::report;
use crate::error::{ErrorContext, Result, Step};
use crate::syscall::{self, Forked, NO_FLAGS, exit_code};

/// Runs the program as a child of this process, and exits with its exit code. `channel` is the
/// socket on which the shim receives the error if the program cannot be executed.
pub(super) fn run_as_child(
    channel: &OwnedFd,
    program: &Program,
) -> Result<std::convert::Infallible> {
    // All signals are blocked, so that the loop below receives them one by one.
    let all_signals: Vec<i32> = (1..=Signal::MAX).collect();
    syscall::block_signals(&all_signals).during(Step::Exec, "signals")?;
    // The container's seccomp filter is loaded by now. Without flags and cgroup, `clone3` does the
    // same as `fork`, so it is sufficient that the filter permits one of them.
    let child = match syscall::clone3(NO_FLAGS, None).or_else(|_| syscall::fork()) {
        Ok(Forked::Parent(pid)) => pid,
        Ok(Forked::Child) => {
            syscall::reset_signals().during(Step::Exec, "signals")?;
            // This only returns on failure.
            let error = program.execute();
            syscall::exit_now(report(channel, error))
        }
        Err(errno) => return Err(errno).during(Step::Clone, "the program's process"),
    };
    debug_assert!(channel.as_raw_fd() > libc::STDERR_FILENO, "standard streams are connected");
    // The shim learns that the program runs when the last copy of the channel closes. So this
    // process closes its copy, with all other descriptors.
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
            // An error means that no children remain.
            Ok(None) | Err(_) => return None,
        }
    }
}
