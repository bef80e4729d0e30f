//! The machine of a test: its programs, the reasons to skip a test, and the size of tests. The
//! modules add cgroups, network namespaces, a root file system for containers, and conditions to
//! wait for.

pub mod busybox;
pub mod capture;
pub mod cgroup;
pub mod disk;
pub mod leftovers;
mod namespace;
pub mod network;
mod wait;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, Result, bail};

pub use namespace::Namespace;
pub use network::Network;
pub use wait::{TIMEOUT, eventually, uninterrupted, until, wait_for, with_timeout};

/// Runs a command and returns its output. Fails with the error output unless the exit code is 0.
pub fn run(command: &mut Command) -> Result<String> {
    let output =
        command.output().with_context(|| format!("failed to run {:?}", command.get_program()))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?}: {}", stderr.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether a program can be started. Its exit code is ignored, because it may not know `--version`.
pub fn has_program(name: &str) -> bool {
    Command::new(name).arg("--version").output().is_ok()
}

/// The directory of the programs that `cargo xtask test` has built for the running test.
///
/// # Panics
/// With plain `cargo test`, which builds only the programs of the test's own package.
pub fn programs_directory() -> PathBuf {
    let Some(directory) = std::env::var_os("SWARM_BIN_DIR") else {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("NAME");
        panic!("this test needs the current programs: run `cargo xtask test {name}`");
    };
    directory.into()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The reason why network namespaces cannot be created here, if there is one. Unlike
/// [`has_namespaces`], it prints nothing, so that programs other than tests can use it.
pub fn obstacle() -> Option<&'static str> {
    if !is_root() {
        return Some("needs root");
    }
    (!has_program("ip")).then_some("needs the ip program (package iproute2)")
}

/// Whether the running test can create network namespaces. If not, prints why it is skipped.
pub fn has_namespaces() -> bool {
    is_root_or_skip() && has_package("ip", "iproute2")
}

/// Whether the running test can start containers. If not, prints why it is skipped.
pub fn has_containers() -> bool {
    is_root_or_skip() && has_package(busybox::PROGRAM, "busybox-static")
}

/// Whether the running test has root. If not, prints why it is skipped.
pub fn is_root_or_skip() -> bool {
    let has_root = is_root();
    if !has_root {
        skip("needs root");
    }
    has_root
}

/// Whether a program of a Debian package is installed. If not, prints why the test is skipped.
pub fn has_package(program: &str, package: &str) -> bool {
    let is_installed = has_program(program);
    if !is_installed {
        missing(&format!("needs {program} (package {package})"));
    }
    is_installed
}

/// Prints that the running test is skipped, because the kernel, the hardware or the user lacks
/// something.
pub fn skip(reason: &str) {
    print_uncaptured("skipped", reason);
}

/// Prints that the running test is skipped, because something is not installed or cannot be
/// downloaded. With `CI=true`, that fails `cargo xtask test`.
pub fn missing(reason: &str) {
    print_uncaptured("missing", reason);
}

fn print_uncaptured(kind: &str, reason: &str) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("a test");
    let line = format!("{kind}: {} ({name})\n", reason.replace('\n', " "));
    // `println!` would be captured by the test runner. Errors are ignored: stdout may be closed.
    let _ = std::io::stdout().write_all(line.as_bytes());
}

/// Selects the number of repetitions or the variants of a test. `cargo xtask test --all` asks for
/// the long form with `SWARM_TEST_SIZE=long`.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("SWARM_TEST_SIZE").is_some_and(|size| size == "long") {
        long
    } else {
        short
    }
}

/// The number in an environment variable, with which a developer selects seeds or rounds.
///
/// # Panics
/// If the variable contains something else.
pub fn number_from_env<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, but must be a number")))
}
