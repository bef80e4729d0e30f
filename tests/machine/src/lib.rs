//! The machine of a test: network namespaces and the network between them, a root file system for
//! containers, and conditions to wait for.

pub mod busybox;
pub mod capture;
pub mod leftovers;
mod namespace;
pub mod network;
mod wait;

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

pub use namespace::Namespace;
pub use network::Network;
pub use wait::{TIMEOUT, eventually, uninterrupted, until, wait_for, with_timeout};

/// Runs a command and returns its output.
///
/// # Errors
/// If the exit code is not 0; contains the error output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("failed to run {:?}", command.get_program()))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?}: {}", stderr.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether a program is installed.
pub fn has_program(name: &str) -> bool {
    Command::new(name).arg("--version").output().is_ok()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The reason why network namespaces cannot be created here, if there is one.
pub fn obstacle() -> Option<&'static str> {
    if !is_root() {
        return Some("needs root");
    }
    (!has_program("ip")).then_some("needs the ip program (package iproute2)")
}

/// Whether the running test can create network namespaces. If not, prints why it is skipped.
pub fn has_namespaces() -> bool {
    obstacle().inspect(|reason| skip(reason)).is_none()
}

/// Whether the running test can start containers. If not, prints why it is skipped.
pub fn has_containers() -> bool {
    let can = is_root() && Path::new(busybox::PROGRAM).exists();
    if !can {
        skip("needs root and busybox (package busybox-static)");
    }
    can
}

/// Prints why the running test is skipped. The test harness does not capture it.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("a test");
    let line = format!("skipped: {reason} ({name})\n");
    // The other end may be closed.
    let _ = std::io::stdout().write_all(line.as_bytes());
}
