//! Keeps a process of the current release running with the desired state.
//!
//! The daemon binds the ports and keeps the sockets, so visitors wait in the backlog while no
//! process accepts. After a restart, the daemon fetches the sockets and TLS keys back from the
//! running process. One of another release is replaced without closing a port, by these requests:
//!
//! ```text
//! daemon -> old   `wants_handover`: the response has the listening sockets and the keys
//! daemon -> new   the table of routes and the keys, after starting it on the socket proxy.next
//! daemon          renames proxy.next to proxy.sock, where the next daemon looks
//! daemon -> old   `retires`: it stops accepting, and finishes its connections
//! daemon -> new   `listeners`: it starts accepting
//! ```
//!
//! If the new process fails before the rename, the old one continues, and the start is repeated.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use failure::Backoff;
use fd_socket::DetachedProgram;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{Desired, LogRead, Outcome, WAIT_MAX};
use crate::kept_log::KeptLog;
use crate::ports::Ports;
use crate::process::Process;
use crate::{Error, Keys, LogPage, LogPosition, Options, PROGRAM, Status, Table};

/// Interval for checking the process, logging its warnings and retrying ports that are in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time between two starts, doubled up to the maximum while processes fail early.
const RESTART_MIN: Duration = Duration::from_millis(50);
const RESTART_MAX: Duration = Duration::from_secs(2);

/// The async task that supervises the proxy process, as the [`crate::Proxy`] handles declare.
#[derive(Debug)]
pub struct Service {
    options: Options,
    desired: watch::Receiver<Desired>,
    outcome: watch::Sender<Outcome>,
    log_reads: mpsc::Receiver<LogRead>,
    kept: Arc<KeptLog>,
    /// The program of the current release, loaded when it is first needed.
    program: Option<Arc<DetachedProgram>>,
    ports: Ports,
    process: Option<Process>,
    /// The process of another release. It receives changes while it finishes its connections.
    predecessor: Option<Process>,
    /// The keys of an earlier daemon, until this one has its own.
    inherited_keys: Option<Arc<Keys>>,
    /// The latest status of the process, until it is published.
    new_status: Option<Status>,
    next_start_at: Instant,
    start_error: Option<String>,
    restart_backoff: Backoff,
}

impl Service {
    pub(crate) fn new(
        options: Options,
        desired: watch::Receiver<Desired>,
        outcome: watch::Sender<Outcome>,
        log_reads: mpsc::Receiver<LogRead>,
        kept: Arc<KeptLog>,
    ) -> Self {
        Self {
            options,
            desired,
            outcome,
            log_reads,
            kept,
            program: None,
            ports: Ports::default(),
            process: None,
            predecessor: None,
            inherited_keys: None,
            new_status: None,
            next_start_at: Instant::now(),
            start_error: None,
            restart_backoff: Backoff::new(RESTART_MIN, RESTART_MAX),
        }
    }

    /// Runs until shutdown or until all handles are dropped. The proxy process keeps running.
    pub async fn run(mut self, shutdown: CancellationToken) {
        // An interrupted upgrade could leave no process with the sockets, so the current
        // reconciliation gets time to finish after the shutdown.
        let overdue = async {
            shutdown.cancelled().await;
            sleep(WAIT_MAX).await;
        };
        let kept = Arc::clone(&self.kept);
        tokio::select! {
            () = overdue => {}
            () = Box::pin(self.serve(&shutdown)) => {}
            () = kept.maintain() => {}
        }
        // A disk that hangs must not hold up the shutdown.
        let _ = timeout(WAIT_MAX, kept.flush()).await;
    }

    async fn serve(&mut self, shutdown: &CancellationToken) {
        let mut check_at = Instant::now();
        loop {
            let desired = self.desired.borrow_and_update().clone();
            let is_wanted = desired.table.is_some();
            self.reconcile(desired).await;
            if check_at <= Instant::now() {
                check_at = Instant::now() + CHECK_INTERVAL;
                let processes = self.process.iter_mut().chain(&mut self.predecessor);
                processes.for_each(Process::log_warnings);
            }
            let wake_at = if self.process.is_some() { check_at } else { self.next_start_at };
            tokio::select! {
                () = shutdown.cancelled() => return,
                result = self.desired.changed() => if result.is_err() {
                    return;
                },
                () = wait_for_failure(&mut self.process) => {
                    tracing::warn!("proxy process ended unexpectedly");
                    end(&mut self.process).await;
                }
                Some((after, reply)) = self.log_reads.recv() => {
                    // The reader may have disconnected.
                    drop(reply.send(self.read_log(after).await));
                }
                () = sleep_until(wake_at), if is_wanted => {}
            }
        }
    }

    async fn read_log(&mut self, after: LogPosition) -> Result<LogPage, Error> {
        let empty = LogPage { end: after, ..LogPage::default() };
        let Some(process) = &mut self.process else { return Ok(empty) };
        match process.read_log(after).await {
            Ok(Some(page)) => Ok(page),
            Ok(None) => Err(Error::Failed("its proxy has sent an invalid access log".to_owned())),
            Err(error) => {
                tracing::warn!(%error, "lost the proxy process");
                end(&mut self.process).await;
                Ok(empty)
            }
        }
    }

    async fn reconcile(&mut self, desired: Desired) {
        let call_number = desired.call_number;
        let mut error = String::new(); // In a status, an empty error means success.
        if let Some(table) = desired.table.clone() {
            error = self.apply(desired, &table).await.err().unwrap_or_default();
        } else if desired.is_table_set {
            self.stop().await;
        }
        self.outcome.send_modify(|outcome| {
            if !error.is_empty() && error != outcome.status.error {
                tracing::warn!(error, "proxy does not run");
            }
            if let Some(status) = self.new_status.take() {
                outcome.status = status;
            }
            outcome.call_number = call_number;
            outcome.status.error = error;
            outcome.status.taken_ports.clone_from(&self.ports.taken);
        });
    }

    async fn apply(&mut self, mut desired: Desired, table: &Table) -> Result<(), String> {
        // A daemon without sockets may just have restarted, and then finds them in the process.
        if self.process.is_none()
            && self.ports.sockets.is_empty()
            && let Err(error) = self.adopt().await
        {
            tracing::warn!(%error, "failed to adopt proxy process");
            end(&mut self.process).await;
        }
        match desired.keys {
            Some(_) => self.inherited_keys = None,
            None => desired.keys.clone_from(&self.inherited_keys),
        }
        // After a failure, the other port is served.
        let bind_result = self.ports.bind(table, desired.keys.as_deref());
        self.start_if_due(&desired).await;
        let Some(process) = &mut self.process else {
            let reason = self.start_error.as_deref().unwrap_or("it ended early");
            return Err(format!("failed to start the proxy process: {reason}"));
        };
        let update = async {
            let status = process.configure(&desired).await?;
            process.listen(&self.ports, table).await.map(|()| status)
        };
        match update.await {
            Ok(Some(status)) => self.new_status = Some(status.checked(table)),
            Ok(None) => {} // No status was requested.
            Err(error) => {
                end(&mut self.process).await;
                return Err(format!("lost the proxy process: {error}"));
            }
        }
        if let Some(predecessor) = &mut self.predecessor {
            let changes = without_status_request(desired);
            let result = timeout(WAIT_MAX, predecessor.configure(&changes)).await;
            if !matches!(result, Ok(Ok(_))) {
                // Its routes are outdated. It notices the closed connection and refuses requests.
                self.predecessor = None;
            }
        }
        bind_result
    }

    async fn adopt(&mut self) -> io::Result<()> {
        self.process = Process::find(&self.options.socket, &self.kept)?;
        if let Some(process) = &mut self.process {
            self.inherited_keys = process.adopt(&mut self.ports).await?;
        }
        Ok(())
    }

    async fn start_if_due(&mut self, desired: &Desired) {
        if Instant::now() < self.next_start_at {
            return;
        }
        if self.runs_current_release() {
            self.restart_backoff.reset();
            return;
        }
        let error = self.start(desired).await.err().map(|error| error.to_string());
        let is_new_error = error.is_some() && error != self.start_error;
        if is_new_error && self.process.is_some() {
            tracing::warn!(error, "failed to upgrade proxy process");
        }
        if error.is_some() {
            // The next attempt reads the program again, because its file may have been repaired.
            self.program = None;
        }
        self.start_error = error;
        self.next_start_at = Instant::now() + self.restart_backoff.next_delay(failure::random());
    }

    fn runs_current_release(&self) -> bool {
        let (Some(process), Some(program)) = (&self.process, &self.program) else { return false };
        process.release == program.release()
    }

    /// Starts a process. One of another release continues until the new one is configured.
    async fn start(&mut self, desired: &Desired) -> io::Result<()> {
        let program = self.load_program().await?;
        // The current release is known only now that the program is loaded.
        if self.runs_current_release() {
            return Ok(());
        }
        let temporary_socket = self.options.socket.with_extension("next");
        let mut process = Process::start(program, &temporary_socket, &self.kept).await?;
        process.configure(&without_status_request(desired.clone())).await?;
        std::fs::rename(temporary_socket, &self.options.socket)?;
        if let Some(mut old) = self.process.replace(process) {
            tracing::info!(from = old.release, "replacing proxy process");
            match old.retire().await {
                Ok(()) => self.predecessor = Some(old),
                Err(_) => old.end().await, // Otherwise it could continue to accept connections.
            }
        }
        Ok(())
    }

    async fn load_program(&mut self) -> io::Result<Arc<DetachedProgram>> {
        if let Some(program) = &self.program {
            return Ok(Arc::clone(program));
        }
        let path = self.options.program.path(PROGRAM)?;
        let load = move || {
            DetachedProgram::load(PROGRAM, &path)
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
        };
        let program = tokio::task::spawn_blocking(load).await??;
        Ok(Arc::clone(self.program.insert(Arc::new(program))))
    }

    async fn stop(&mut self) {
        if self.process.is_none() {
            self.process = Process::find(&self.options.socket, &self.kept).ok().flatten();
        }
        self.ports = Ports::default();
        end(&mut self.process).await;
        end(&mut self.predecessor).await;
        // The socket is missing if no process ever ran.
        let _ = std::fs::remove_file(&self.options.socket);
        self.program = None;
        self.inherited_keys = None;
        self.new_status = Some(Status::default());
        self.next_start_at = Instant::now();
    }
}

fn without_status_request(desired: Desired) -> Desired {
    Desired { status_call_number: 0, ..desired }
}

async fn end(process: &mut Option<Process>) {
    if let Some(process) = process.take() {
        process.end().await;
    }
}

async fn wait_for_failure(process: &mut Option<Process>) {
    match process {
        Some(process) => process.wait_for_failure().await,
        None => std::future::pending().await,
    }
}
