//! Lifecycle of the process: start, requests of the daemon, retirement.
//!
//! A process serves one daemon after the other, and keeps its routes and listeners in between.
//! In an upgrade it passes through three phases:
//!
//! ```text
//! Serving   accepts connections, until the daemon retires it in favor of a successor
//! Retired   has no listeners, and closes each HTTP/1 connection after its next response
//! Stale     2 s after losing the daemon: its table may be outdated, so it refuses requests
//! ```
//!
//! A retired process exits after its last connection, or after an hour.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use fd_socket::{Channel, detach};
use proxy_client::message::{self, LARGE_BYTES_MAX, Request, Response};
use proxy_client::{PROGRAM, Route, Status, Table};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::activity::Phase;
use crate::clients::Clients;
use crate::connection::{ACCEPT_PAUSE, accept};
use crate::state::State;
use crate::task::Task;
use crate::threads::Threads;
use crate::{privileges, tls};

/// The OOM killer selects the proxy after containers, but before the daemon, because clients
/// determine how much memory it uses.
const OOM_SCORE_ADJ: i16 = -400;

const CONNECTIONS_MAX: u64 = 20_000;
/// The machine's memory for each connection. Idle ones then fill less than a quarter of it.
const MEMORY_BYTES_PER_CONNECTION: u64 = 200 << 10;

/// When half of so many connections have closed, their memory returns to the system.
const CROWD_MIN: usize = 100;

/// Interval of [`sweep`], which enforces the time limits of connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new process waits for the daemon that has started it.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long connections continue after a successor has taken the sockets.
const RETIREMENT_MAX: Duration = Duration::from_secs(3600);

/// How long a retired process uses its table after losing the daemon. Meanwhile, active clients
/// reconnect to the successor.
const STALE_AFTER: Duration = Duration::from_secs(2);

struct Process {
    state: &'static State,
    /// Checksum of this program, by which the daemon sees whether it must be replaced.
    release: String,
    tls: TlsAcceptor,
    threads: &'static Threads,
    listeners: Vec<OwnedFd>,
    acceptors: JoinSet<()>,
    /// The nodes that gossip reports as unreachable.
    lost_nodes: HashSet<String>,
    /// Tasks of services that have left the table, but may still have requests.
    removed_tasks: Vec<Weak<Task>>,
}

/// Runs the program. Standard input is a socket to the daemon, which learns there whether it
/// started.
///
/// The process that the daemon starts only starts a detached child that serves, and returns.
pub fn main(arguments: &[OsString]) -> Result<()> {
    let words: Vec<_> = arguments.iter().map(|word| word.to_str().unwrap_or_default()).collect();
    let (socket, release) = match words[..] {
        ["--socket", _, "--release", _] => return Ok(detach::start_again(PROGRAM)?),
        ["--socket", _, "--release", release, detach::DETACHED] => {
            (Path::new(&arguments[1]), release) // Unlike `words`, the path need not be UTF-8.
        }
        _ => bail!("only swarmd starts this program"),
    };
    let daemon = detach::detach(PROGRAM, OOM_SCORE_ADJ)?;
    // Binding needs the privileges. Errors are returned only after the daemon has received them.
    let bound = fd_socket::bind(socket)
        .with_context(|| format!("failed to listen on {}", socket.display()));
    let control = privileges::give_up().context("failed to give up privileges").and(bound);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        detach::ignore_signals()?;
        let failure = control.as_ref().err().map(|error| format!("{error:#}"));
        let greeting = Response {
            failure: failure.unwrap_or_default(),
            knows_guards: true,
            ..Response::default()
        };
        message::send(&mut Channel::new(UnixStream::from_std(daemon)?), &greeting, &[]).await?;
        let process = Process::new(release)?;
        tokio::select! {
            () = sweep(process.state) => Ok(()),
            result = process.serve(UnixListener::from_std(control?)?) => result,
        }
    })
}

/// Closes connections that have waited for too long. Returns when a retired process is done.
async fn sweep(state: &State) {
    let mut retired_at = None;
    let mut peak = 0;
    loop {
        sleep(SWEEP_INTERVAL).await;
        let now = Instant::now();
        let phase = state.phase();
        state.clients.sweep(now, phase);
        state.routes.load().tasks().for_each(|task| task.sweep(now));
        let count = state.clients.count();
        peak = count.max(peak);
        if peak >= CROWD_MIN && count <= peak / 2 {
            this_process::trim_heap();
            peak = count;
        }
        if phase != Phase::Serving {
            let retired_since = *retired_at.get_or_insert(now);
            // While there is a daemon, it still fetches the last failed and slow requests.
            let is_fetched = phase == Phase::Stale || !state.access_log.has_notable();
            if (count == 0 && is_fetched) || now - retired_since >= RETIREMENT_MAX {
                return;
            }
        }
    }
}

/// Half of the descriptors are for connections to tasks.
fn connections_max(files_max: u64, memory_bytes: u64) -> usize {
    CONNECTIONS_MAX.min(files_max / 2).min(memory_bytes / MEMORY_BYTES_PER_CONNECTION) as usize
}

impl Process {
    fn new(release: &str) -> Result<Self> {
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let machine = rustix::system::sysinfo();
        let memory_bytes = machine.totalram * u64::from(machine.mem_unit);
        let clients = Clients::new(connections_max(files_max, memory_bytes));
        // The state lives as long as the process, so its users need no reference count.
        let state: &State = Box::leak(Box::new(State::new(clients)));
        std::panic::set_hook(Box::new(|panic| state.warn(format_args!("{panic}"))));
        Ok(Self {
            state,
            release: release.to_owned(),
            tls: tls::acceptor(state)?,
            threads: Box::leak(Box::new(Threads::start()?)),
            listeners: Vec::new(),
            acceptors: JoinSet::new(),
            lost_nodes: HashSet::new(),
            removed_tasks: Vec::new(),
        })
    }

    /// Handles the requests of one daemon after the other.
    async fn serve(mut self, control: UnixListener) -> Result<()> {
        let mut daemon = timeout(START_TIMEOUT, next_daemon(&control)).await?;
        loop {
            // After any error the daemon counts as gone, and closing the channel shows it that.
            while self.handle_request(&mut daemon).await.is_ok() {}
            drop(daemon);
            if self.state.is_retired.load(Relaxed) {
                drop(control); // A retired process accepts no further daemon.
                sleep(STALE_AFTER).await;
                self.state.is_stale.store(true, Relaxed);
                self.state.clients.sweep(Instant::now(), Phase::Stale);
                return std::future::pending().await; // `sweep` ends the process.
            }
            // No client can reach a process without listeners, so it ends with its daemon.
            if self.listeners.is_empty() {
                return Ok(());
            }
            daemon = next_daemon(&control).await;
        }
    }

    async fn handle_request(&mut self, daemon: &mut Channel) -> io::Result<()> {
        let (request, sockets) = message::receive::<Request>(daemon, LARGE_BYTES_MAX).await?;
        let state = self.state;
        if let Some(keys) = request.keys {
            state.keys.store(Arc::new(state.keys.load().updated(keys)));
            state.has_keys.store(true, Relaxed);
        }
        if let Some(table) = request.table {
            self.set_table(table);
        }
        if let Some(lost) = request.lost {
            self.lost_nodes = lost.nodes.into_iter().collect();
            let removed = self.removed_tasks.iter().filter_map(Weak::upgrade);
            for task in state.routes.load().tasks().cloned().chain(removed) {
                task.set_lost(self.lost_nodes.contains(&task.node));
            }
        }
        if let Some(listeners) = request.listeners {
            self.listen(sockets, &listeners.is_tls).await?;
        }
        if request.retires {
            self.acceptors.shutdown().await;
            self.listeners.clear();
            state.is_retired.store(true, Relaxed);
        }
        let response = Response {
            release: self.release.clone(),
            warnings: state.take_warnings(),
            status: request.wants_status.then(|| Status {
                connections: state.clients.count() as u64,
                routes: state.routes.load().counts(),
                ..Status::default()
            }),
            keys: request.wants_handover.then(|| state.keys.load().export()),
            failure: String::new(),
            log: request.log_after.map(|after| state.access_log.read(after)),
            notable: state.access_log.take_notable(),
            knows_guards: true,
        };
        let handed_over: &[OwnedFd] = if request.wants_handover { &self.listeners } else { &[] };
        let descriptors: Vec<_> = handed_over.iter().map(AsFd::as_fd).collect();
        message::send(daemon, &response, &descriptors).await
    }

    fn set_table(&mut self, table: Table) {
        self.state.needs_keys.store(table.routes().any(Route::needs_keys), Relaxed);
        let routes = self.state.routes.load().updated(table);
        let mut staying = HashSet::new();
        for task in routes.tasks() {
            task.set_lost(self.lost_nodes.contains(&task.node));
            staying.insert(Arc::as_ptr(task));
        }
        self.removed_tasks.retain(|task| task.strong_count() > 0);
        let old_routes = self.state.routes.swap(Arc::new(routes));
        for task in old_routes.tasks() {
            if !staying.contains(&Arc::as_ptr(task)) {
                task.remove();
                self.removed_tasks.push(Arc::downgrade(task));
            }
        }
    }

    async fn listen(&mut self, sockets: Vec<OwnedFd>, tls_flags: &[bool]) -> io::Result<()> {
        self.acceptors.shutdown().await;
        self.listeners = sockets;
        for (socket, is_tls) in self.listeners.iter().zip(tls_flags) {
            let listener = TcpListener::from_std(socket.try_clone()?.into())?;
            let tls = is_tls.then(|| self.tls.clone());
            self.acceptors.spawn(accept(self.state, self.threads, listener, tls));
        }
        Ok(())
    }
}

async fn next_daemon(control: &UnixListener) -> Channel {
    loop {
        match control.accept().await {
            Ok((stream, _)) => return Channel::new(stream),
            Err(_) => sleep(ACCEPT_PAUSE).await, // Usually a passing lack of descriptors.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_machine_takes_fewer_connections() {
        assert_eq!(connections_max(1 << 20, 512 << 20), 2621);
        assert_eq!(connections_max(1 << 20, 4 << 30), 20_000);
        assert_eq!(connections_max(1024, 4 << 30), 512);
    }
}
