//! Detaches the process from the daemon that starts it.
//!
//! ```text
//! daemon           DetachedProgram::start: runs the program with a socket as its standard input
//! first process    start_again: runs itself with --detached, and exits
//! second process   detach: starts a session, and uses that socket as its first connection
//! ```
//!
//! The second process is not a child of the daemon, and outlives it.

use rustix::process::{
    DumpableBehavior, Resource, getrlimit, set_dumpable_behavior, setrlimit, setsid,
};
use std::ffi::CString;
use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use tokio::signal::unix::{SignalKind, signal};

/// Marks the process that serves, as opposed to the one that starts it.
pub const DETACHED: &str = "--detached";

/// Starts this program again with the same arguments and standard input, as a child of a process
/// that exits immediately.
pub fn start_again(name: &str) -> io::Result<()> {
    Command::new("/proc/self/exe")
        .arg0(name)
        .args(std::env::args_os().skip(1))
        .arg(DETACHED)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(())
}

/// Leaves the daemon's session. Returns the socket to it.
pub fn detach(name: &str, oom_score_adj: i16) -> io::Result<UnixStream> {
    setsid()?;
    let first = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
    // Keep standard input open, so that no later descriptor takes its number.
    rustix::stdio::dup2_stdin(rustix::stdio::stdout())?;
    rustix::thread::set_name(&CString::new(name)?)?;
    // Requires a capability; without it the default score applies.
    let _ = std::fs::write("/proc/self/oom_score_adj", oom_score_adj.to_string());
    // The process holds keys. The daemon's resource limit already disables core dumps.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    // The usual soft limit of 1,024 is too low for a server.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let first = UnixStream::from(first);
    first.set_nonblocking(true)?;
    Ok(first)
}

/// Ignores signals of terminals, which are meant for the daemon. SIGTERM ends this process: systemd
/// sends it at shutdown, and waits 90 seconds for processes that ignore it.
pub fn ignore_signals() -> io::Result<()> {
    for kind in [
        SignalKind::hangup(),
        SignalKind::interrupt(),
        SignalKind::quit(),
        SignalKind::user_defined1(),
        SignalKind::user_defined2(),
    ] {
        // Registering a handler permanently replaces the default action.
        drop(signal(kind)?);
    }
    Ok(())
}
