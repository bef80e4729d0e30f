//! The shim: a small process per container that is its parent and records its output and exit
//! status.
//!
//! It has one thread and sleeps until an event occurs. The daemon may exit, crash or be replaced
//! meanwhile; the container's directory contains everything that the next daemon needs.
//!
//! ```text
//! daemon                    shim                         init process
//! starts the shim           forks and detaches
//! sends secrets and config  creates cgroups, clones      builds the file system,
//!                                                        drops privileges, sends Ready
//!                           writes state.json, binds shim.sock, replies State
//! attaches networks
//! Request::Start            sends START                  executes the program
//!                           replies Done, copies output
//!                           writes exit.json             (has exited)
//!                           replies Exited, removes the socket and the cgroups, exits
//! ```
//!
//! With [`REMOVE`], [`CHECK_USER_NAMESPACES`] or [`FILES`] as its first argument, the same program
//! is a short-lived helper of the daemon instead.

mod attach;
mod clients;
mod exec;
mod hold;
mod launch;
mod output;
mod supervise;

use std::io::{BufRead as _, BufReader, Read as _, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::ExitCode;

use rustix::process::{chdir, setsid};
use rustix::stdio::dup2_stdin;

use crate::control::{Phase, Reply, encode_line};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::files::FileError;
use crate::rootfs;
use crate::secrets::ContainerSecrets;
use crate::state::{CONFIG_BYTES_MAX, SHIM_LOG_FILE, ShimConfig};
use crate::syscall::{self, Forked};
use crate::user_namespace::{OwnNetwork, UserNamespace};
use launch::Launched;
pub(crate) use launch::prepare_files;

/// Signals read through a descriptor. All except `SIGCHLD` are ignored, because terminals and
/// service managers send signals meant for the daemon. Only the daemon stops a container.
const SIGNALS: [i32; 7] = [
    libc::SIGCHLD,
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTERM,
    libc::SIGUSR1,
    libc::SIGUSR2,
];

/// Makes the shim one of the last victims of the OOM killer, because its container ends with it.
const SHIM_OOM_SCORE: &str = "-999";
/// Makes a helper for files the first victim, because the container decides how much it needs.
const HELPER_OOM_SCORE: &str = "1000";

/// The argument that makes the shim program remove a directory instead of running a container.
pub const REMOVE: &str = "--remove";

/// Removes the directory of a container. A hostile tree then cannot crash the daemon.
pub fn remove(dir: &Path) -> ExitCode {
    to_exit_code(files::remove_tree(dir))
}

fn to_exit_code(result: std::result::Result<(), impl std::fmt::Display>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

/// The argument that makes the shim program check whether containers can have user namespaces.
pub const CHECK_USER_NAMESPACES: &str = "--check-user-namespaces";

/// Mounts a layer in a user namespace with the host IDs `ids` (`START:COUNT`), as a container
/// would. `dir` is an empty directory on the file system of the containers.
pub fn check_user_namespaces(dir: &Path, ids: &str) -> ExitCode {
    let checked = ids
        .parse()
        .map_err(|error: String| RuntimeError::refuse(Step::ReadSpec, ids, error))
        .and_then(|range| UserNamespace::create(range, OwnNetwork::Yes))
        .and_then(|namespace| rootfs::check_user_namespace(dir, &namespace));
    to_exit_code(checked)
}

/// The argument that makes the shim program serve a [`FileRequest`](crate::files::FileRequest).
pub const FILES: &str = "--files";

/// Reads or writes the files of the container in `dir`.
pub fn serve_files(dir: &Path, request: &str) -> ExitCode {
    set_oom_score(HELPER_OOM_SCORE);
    let entered = enter_dir(dir).map_err(|errno| FileError::from(std::io::Error::from(errno)));
    match entered.and_then(|()| crate::files::serve(request)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The write fails if the daemon no longer waits for the result.
            let _ = std::io::stderr().write_all(&encode_line(&error));
            ExitCode::FAILURE
        }
    }
}

/// Closes the descriptors that the parent has leaked, and changes the working directory.
fn enter_dir(dir: &Path) -> rustix::io::Result<()> {
    syscall::close_from(syscall::AFTER_STANDARD_STREAMS.cast_unsigned())?;
    chdir(dir)
}

fn set_oom_score(score: &str) {
    // Lowering it requires a capability; without that the inherited score applies.
    let _ = std::fs::write("/proc/self/oom_score_adj", score);
}

/// Runs the shim of the container in `dir`. Standard input is a socket to the daemon, which
/// receives the result of creating the container.
///
/// Forks and returns immediately. The child is the shim, and is not waited for.
pub fn run(dir: &Path) -> ExitCode {
    // Standard error leads nowhere, so the daemon only sees the exit code or the closed socket.
    if enter_dir(dir).is_err() {
        return ExitCode::FAILURE;
    }
    match syscall::fork() {
        Err(_) => ExitCode::FAILURE,
        Ok(Forked::Parent(_)) => ExitCode::SUCCESS,
        Ok(Forked::Child) => {
            log_panics();
            match detach().and_then(serve) {
                Ok(()) => ExitCode::SUCCESS,
                Err(_) => ExitCode::FAILURE,
            }
        }
    }
}

/// Detaches from the daemon. Returns the socket to the daemon, which was standard input.
fn detach() -> Result<OwnedFd> {
    let steps = || -> rustix::io::Result<OwnedFd> {
        setsid()?;
        let socket = syscall::duplicate(syscall::take_stdin())?;
        // That has closed standard input. It becomes the null device, like standard output, so that
        // no later descriptor gets the number 0.
        dup2_stdin(rustix::stdio::stdout())?;
        syscall::become_subreaper()?;
        syscall::block_signals(&SIGNALS)?;
        Ok(socket)
    };
    let socket = steps().during(Step::Shim, "detach")?;
    rustix::thread::set_name(c"swarm-shim").during(Step::Shim, "name")?;
    set_oom_score(SHIM_OOM_SCORE);
    Ok(socket)
}

/// Creates the container, reports the result, and supervises it until it exits.
fn serve(socket: OwnedFd) -> Result<()> {
    let mut socket = std::fs::File::from(socket);
    let (launched, config) = match receive_and_launch(&socket) {
        Ok(launched) => launched,
        Err(fault) => {
            // The write fails if the daemon has exited. The next daemon notices the shim's exit.
            let _ = socket.write_all(&encode_line(&Reply::Failed { fault: fault.clone() }));
            return Err(fault);
        }
    };
    let pid = launched.init.pid;
    // If the daemon has exited, the next one finds the container.
    let _ = socket.write_all(&encode_line(&Reply::State { phase: Phase::Created, pid }));
    drop(socket);
    syscall::release_unused_memory();
    supervise::supervise(launched, config)
}

/// Creates the container with the data from the daemon. Secrets are dropped after the container has
/// received them.
fn receive_and_launch(socket: &std::fs::File) -> Result<(Launched, ShimConfig)> {
    let secrets = ContainerSecrets::receive(socket).during(Step::ReadSpec, "secrets")?;
    let config = receive_config(socket)?;
    let launched = launch::launch(&config, &secrets)?;
    Ok((launched, config))
}

/// Reads the configuration: one line from the daemon.
fn receive_config(socket: &std::fs::File) -> Result<ShimConfig> {
    let mut json = Vec::new();
    BufReader::new(socket.take(CONFIG_BYTES_MAX))
        .read_until(b'\n', &mut json)
        .during(Step::ReadSpec, "the daemon")?;
    serde_json::from_slice(&json)
        .map_err(|error| RuntimeError::refuse(Step::ReadSpec, "the daemon", error))
}

/// Writes panics to a file for the daemon.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        // Only the location is written, because the message may contain a secret.
        let location = panic.location().map(ToString::to_string);
        let text = format!("panicked at {}", location.unwrap_or_default());
        // There is no other place for reporting an error.
        let _ = std::fs::write(SHIM_LOG_FILE, text);
    }));
}
