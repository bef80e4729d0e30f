//! Detaches the process from the daemon that starts it.
//!
//! ```text
//! daemon           DetachedProgram::start: runs the program with a socket as its standard input
//! first process    start_again: runs itself with --detached, and exits
//! second process   detach: starts a session, and uses that socket as its first connection
//! ```
//!
//! The second process is not a child of the daemon, and outlives it.

use std::ffi::CString;
use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{
    DumpableBehavior, Resource, getrlimit, set_dumpable_behavior, setrlimit, setsid,
};
use tokio::signal::unix::{SignalKind, signal};

/// The argument that marks the second process, which serves.
pub const DETACHED: &str = "--detached";

/// Starts this program again with `name` as `argv[0]`, with the same arguments and standard input,
/// and with [`DETACHED`]. The caller must then exit, so that the new process is orphaned.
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

/// Leaves the daemon's session, and sets up this process as a server with this name and preference
/// of the OOM killer. Returns the connection to the daemon, which was its standard input.
pub fn detach(name: &str, oom_score_adj: i16) -> io::Result<UnixStream> {
    setsid()?;
    let first_after_stderr = 3;
    let descriptor = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), first_after_stderr)?;
    // Standard output is /dev/null, and standard input becomes a copy of it. If it were closed
    // instead, a later descriptor would take its number.
    rustix::stdio::dup2_stdin(rustix::stdio::stdout())?;
    rustix::thread::set_name(&CString::new(name)?)?;
    // Lowering the score requires `CAP_SYS_RESOURCE`; without it the inherited score stays.
    let _ = std::fs::write("/proc/self/oom_score_adj", oom_score_adj.to_string());
    // Keeps secret keys out of core dumps. If this fails, the daemon's `RLIMIT_CORE` of 0 does so.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    // The usual soft limit of 1,024 is too low under load. A failure is no reason not to serve.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let connection = UnixStream::from(descriptor);
    connection.set_nonblocking(true)?;
    Ok(connection)
}

/// Ignores the signals that are meant for the daemon, such as those of a terminal. SIGTERM is not
/// ignored: systemd sends it at shutdown, and would wait 90 seconds for this process.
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
