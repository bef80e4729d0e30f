//! Lifecycle of the process: start, requests, handover to a newer release, exit.
//!
//! In a handover, the new process (the *successor*) takes the state of the running one (its
//! *predecessor*), dismisses the predecessor, takes the socket's lock, and only then binds the socket.

mod connection;
mod state;
mod take_over;

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use datapath_client::PROGRAM;
use datapath_client::message::{EVENT_ID, Request, Response, ResponseKind};
use fd_socket::{Channel, detach};
use rustix::fs::{FlockOperation, flock};
use tokio::net::UnixListener;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use crate::dns;
use state::ProcessState;

/// Makes the OOM killer select this process almost last: without it, DNS fails on the whole node.
const OOM_SCORE_ADJ: i16 = -999;

/// How long the process waits for a daemon when no container needs it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for the predecessor to release its lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Delay after `accept` has failed, usually at the limit of open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Options {
    socket: PathBuf,
    /// Checksum of the executable, by which a daemon recognizes a process of another release.
    release: String,
    /// Whether to take over from a running process.
    takes_over: bool,
    /// The program starts itself again in the background. Whether this is that second process.
    is_detached: bool,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = OsString>) -> Result<Self> {
        let mut socket = None;
        let mut release = String::new();
        let mut takes_over = false;
        let mut is_detached = false;
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().context("an option without its value");
            match argument.to_str() {
                Some("--socket") => socket = Some(PathBuf::from(value()?)),
                Some("--release") => release = value()?.to_string_lossy().into_owned(),
                Some("--take-over") => takes_over = true,
                Some(detach::DETACHED) => is_detached = true,
                Some(_) | None => bail!("unknown option {}", argument.display()),
            }
        }
        Ok(Self {
            socket: socket.context("--socket is missing")?,
            release,
            takes_over,
            is_detached,
        })
    }
}

/// Runs the program. Standard input is a socket to the daemon that starts it.
///
/// The process that the daemon has started returns immediately, after it has started a detached
/// child that serves.
///
/// # Errors
/// If it cannot serve. The error is also sent to the daemon.
pub fn main(arguments: impl Iterator<Item = OsString>) -> Result<()> {
    let options = Options::parse(arguments)?;
    if !options.is_detached {
        return detach::start_again(PROGRAM).context("failed to start in the background");
    }
    install_panic_hook(&options.socket);
    let daemon_connection = detach::detach(PROGRAM, OOM_SCORE_ADJ)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = LocalSet::new();
    local.block_on(&runtime, run(options, daemon_connection))
}

/// Writes future panics to a file next to the socket.
fn install_panic_hook(socket: &Path) {
    let path = socket.with_extension("panic");
    std::panic::set_hook(Box::new(move |panic| {
        // There is no other place for reporting an error.
        let _ = std::fs::write(&path, panic.to_string());
    }));
}

async fn run(options: Options, daemon_connection: UnixStream) -> Result<()> {
    detach::ignore_signals()?;
    let mut channel = Channel::new(tokio::net::UnixStream::from_std(daemon_connection)?);
    let process = match Process::start(&options).await {
        Ok(process) => process,
        Err(error) => {
            refuse(&mut channel, &error).await;
            return Err(error);
        }
    };
    process.serve(channel).await
}

/// Answers the daemon's first request with the reason why this process cannot start.
async fn refuse(channel: &mut Channel, error: &anyhow::Error) {
    let Ok(Some(frame)) = channel.receive().await else { return };
    let answer = Response {
        id: frame.decode::<Request>().map_or(EVENT_ID, |request| request.id),
        kind: Some(ResponseKind::Refused(format!("{error:#}"))),
    };
    // The daemon may have exited.
    let _ = channel.send(&answer, &[]).await;
}

/// A running process with its socket.
struct Process {
    state: Rc<ProcessState>,
    listener: UnixListener,
    socket: PathBuf,
    /// Locked for as long as this process owns the socket.
    lock: File,
}

impl Process {
    async fn start(options: &Options) -> Result<Self> {
        let socket = &options.socket;
        let mut dns_seed = [0; 32];
        getrandom::fill(&mut dns_seed).context("failed to get random numbers")?;
        let state = Rc::new(ProcessState::new(dns::Server::new(dns_seed), options.release.clone()));
        // Only the holder of the lock may bind. After a slow handover, the predecessor continues, and
        // no daemon would reach it again without its socket.
        let lock = if options.takes_over {
            take_over::take_over(socket, &state).await?.dismiss().await;
            wait_for_lock(socket).await?
        } else {
            try_lock(socket)?.context("another process is using the socket")?
        };
        let listener = fd_socket::bind(socket)
            .and_then(UnixListener::from_std)
            .with_context(|| format!("failed to listen on {}", socket.display()))?;
        Ok(Self { state, listener, socket: socket.clone(), lock })
    }

    /// Serves until it is stopped, replaced or no longer needed.
    async fn serve(self, daemon_connection: Channel) -> Result<()> {
        let connections = TaskTracker::new();
        // The set only exists to abort its task when this function returns.
        let mut peer_watcher = tokio::task::JoinSet::new();
        let state = Rc::clone(&self.state);
        peer_watcher.spawn_local(async move { state.watch_peers().await });
        connections.spawn_local(connection::serve(Rc::clone(&self.state), daemon_connection));
        let mut idle_since = Instant::now();
        loop {
            if !connections.is_empty() || self.state.is_needed() {
                idle_since = Instant::now();
            }
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) if is_trusted(&stream) => {
                        let channel = Channel::new(stream);
                        connections.spawn_local(connection::serve(Rc::clone(&self.state), channel));
                    }
                    Ok(_untrusted) => {}
                    Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
                },
                () = self.state.exit_requested() => break,
                // Nothing signals that the last daemon has disconnected, so this timer checks it.
                () = sleep_until(idle_since + IDLE_TIMEOUT) => {
                    if connections.is_empty() && !self.state.is_needed() {
                        self.state.request_exit();
                    }
                    idle_since = Instant::now();
                }
            }
        }
        if !self.state.is_replaced() {
            // No other process can be starting, because this one holds the lock. An error does no
            // harm: the next process replaces a leftover socket.
            let _ = std::fs::remove_file(&self.socket);
        }
        // The next process can start while this one answers its last DNS queries.
        drop((self.listener, self.lock));
        self.state.finish().await;
        Ok(())
    }
}

/// Whether the peer runs as this process's user or as root.
fn is_trusted(stream: &tokio::net::UnixStream) -> bool {
    let own_uid = rustix::process::geteuid();
    rustix::net::sockopt::socket_peercred(stream)
        .is_ok_and(|peer| peer.uid == own_uid || peer.uid.is_root())
}

/// Takes the lock of a socket; `None` if another process holds it.
fn try_lock(socket: &Path) -> Result<Option<File>> {
    let mut path = socket.as_os_str().to_owned();
    path.push(".lock");
    let file = File::options()
        .mode(0o600)
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .with_context(|| format!("failed to open {}", path.display()))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(errno) => Err(errno).with_context(|| format!("lock {}", path.display())),
    }
}

async fn wait_for_lock(socket: &Path) -> Result<File> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        if let Some(lock) = try_lock(socket)? {
            return Ok(lock);
        }
        if Instant::now() > deadline {
            bail!("the replaced process does not exit");
        }
        sleep(LOCK_RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_checked() {
        let parse = |text: &str| Options::parse(text.split_whitespace().map(OsString::from));
        let options = parse("--socket /run/x.sock --release ab --take-over").unwrap();
        assert_eq!(options.socket, Path::new("/run/x.sock"));
        assert!(options.takes_over);
        assert!(!options.is_detached);
        for wrong in ["", "--socket", "--release x", "--socket x --odd"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn predecessor_that_continues_keeps_its_socket() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("x.sock");
        let _lock = try_lock(&socket).unwrap();
        let listener = fd_socket::bind(&socket).and_then(UnixListener::from_std).unwrap();
        // It closes the connection as it does after its time limit.
        let predecessor = async {
            let mut channel = Channel::new(listener.accept().await.unwrap().0);
            channel.receive().await.unwrap();
            let kind = Some(ResponseKind::HandedOver(datapath_client::message::Empty {}));
            channel.send(&Response { id: 0, kind }, &[]).await.unwrap();
        };
        let options =
            Options { socket, release: String::new(), takes_over: true, is_detached: true };
        let (successor, ()) = tokio::join!(Process::start(&options), predecessor);
        assert!(successor.is_err());
        fd_socket::connect(&options.socket).unwrap();
    }

    #[test]
    fn only_one_process_holds_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("x.sock");
        let first = try_lock(&socket).unwrap();
        assert!(first.is_some());
        assert!(try_lock(&socket).unwrap().is_none());
        drop(first);
        assert!(try_lock(&socket).unwrap().is_some());
    }
}
