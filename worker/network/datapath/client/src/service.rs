//! Connection to the datapath process: connects, starts and replaces it, and resends the
//! configuration.
//!
//! Each command first changes the [`Desired`] configuration. While connected, the service sends
//! only the difference. Each new connection receives the whole configuration, so a lost request
//! needs no repetition of its own.
//!
//! ```text
//! set_sandbox    no process listens: start one, exchange Hello, send everything, respond
//! set_network    send the changed record sets, and respond when the process has confirmed them
//! process dies   connect again: start a process and send everything
//! process hangs  no response to Ping: kill it, and continue as if it had died
//! new daemon     Hello shows another release: start a successor with --take-over
//! ```

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use failure::Backoff;
use fd_socket::{DetachedProgram, is_not_listening};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use types::NetworkId;

use crate::connection::Connection;
use crate::desired::{Desired, PendingRequest, Subject};
use crate::message::{EVENT_ID, Empty, Request, RequestKind, Response, ResponseKind};
use crate::{
    BoundPorts, Error, GossipView, NetworkRecords, Options, PROGRAM, PeerStates, RecordSet,
    SandboxId, SandboxView, Status,
};

/// Pause between two checks that the process responds.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before the next attempt, doubled up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A call of the [`crate::Datapath`] method with the same name.
#[derive(Debug)]
pub(crate) enum Command {
    SetSandbox {
        id: SandboxId,
        namespace: Arc<OwnedFd>,
        view: SandboxView,
    },
    RemoveSandbox(SandboxId),
    SetNetwork(NetworkRecords),
    UpdateNetwork {
        network: NetworkId,
        changed: Vec<RecordSet>,
        removed_ids: Vec<String>,
    },
    RemoveNetwork(NetworkId),
    SetGossip(GossipView),
    ClearGossip,
    SetTunnel(Arc<tunnel::DesiredTunnels>),
    /// The daemon has declared everything: remove the settings of previous daemons.
    Complete,
    /// Send the whole configuration again.
    Repeat,
    Status,
    /// Stop the process.
    End,
}

/// A caller that waits for a response.
#[derive(Debug)]
pub(crate) enum Waiter {
    Done(Reply<()>),
    Bound(Reply<BoundPorts>),
    Status(Reply<Option<Status>>),
}

/// The callers that wait for a response, and the setting that they have changed.
#[derive(Debug)]
struct Awaited {
    subject: Subject,
    waiters: Vec<Waiter>,
}

/// The task that executes the commands of all [`crate::Datapath`] handles.
#[derive(Debug)]
pub struct Service {
    options: Options,
    commands: mpsc::Receiver<(Command, Waiter)>,
    peers: watch::Sender<PeerStates>,
    /// Number of connections made so far.
    connections: watch::Sender<u64>,
    /// The executable in memory, loaded at the first attempt to connect.
    program: Option<Arc<DetachedProgram>>,
    desired: Desired,
    connection: Option<Connection>,
    /// Requests without a response, by ID.
    pending: HashMap<u64, Awaited>,
    last_id: u64,
    retry_at: Instant,
    backoff: Backoff,
}

impl Service {
    pub(crate) fn new(
        options: Options,
        commands: mpsc::Receiver<(Command, Waiter)>,
        peers: watch::Sender<PeerStates>,
        connections: watch::Sender<u64>,
    ) -> Self {
        Self {
            options,
            commands,
            peers,
            connections,
            program: None,
            desired: Desired::default(),
            connection: None,
            pending: HashMap::new(),
            last_id: 0,
            retry_at: Instant::now(),
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
        }
    }

    /// Runs until shutdown or until all handles are dropped. The datapath process keeps running.
    pub async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.serve() => {}
        }
    }

    async fn serve(&mut self) {
        // A process started by a previous daemon may exist.
        self.connect_and_resend().await;
        let mut ping_at = Instant::now() + PING_INTERVAL;
        loop {
            let must_connect = self.connection.is_none() && self.desired.needs_process();
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some((command, waiter)) => self.handle_command(command, waiter).await,
                    None => return,
                },
                frame = receive(&mut self.connection) => match frame {
                    Ok(response) => self.handle_message(response),
                    Err(error) => self.disconnect(&error),
                },
                () = sleep_until(self.retry_at), if must_connect => self.connect_and_resend().await,
                () = sleep_until(ping_at), if self.connection.is_some() => {
                    if let Err(error) = self.ping().await {
                        self.disconnect(&error);
                    }
                    ping_at = Instant::now() + PING_INTERVAL;
                }
            }
        }
    }

    /// Waits until the process has responded to all requests so far, or fails if it hangs.
    async fn ping(&mut self) -> io::Result<()> {
        // A refusal is a response too. With a waiter, it is not logged.
        let waiter = Waiter::Done(oneshot::channel().0);
        self.send_request(global_request(RequestKind::Ping(Empty {})), vec![waiter]).await?;
        while let Some(connection) = &mut self.connection
            && self.pending.contains_key(&self.last_id)
        {
            let response = connection.receive_due().await?;
            self.handle_message(response);
        }
        Ok(())
    }

    async fn handle_command(&mut self, command: Command, waiter: Waiter) {
        let requests = match command {
            Command::SetSandbox { id, namespace, view } => {
                vec![self.desired.set_sandbox(id, namespace, view)]
            }
            Command::RemoveSandbox(id) => vec![self.desired.remove_sandbox(&id)],
            Command::SetNetwork(records) => self.desired.set_network(records),
            Command::UpdateNetwork { network, changed, removed_ids } => {
                self.desired.update_network(network, changed, removed_ids)
            }
            Command::RemoveNetwork(network) => vec![self.desired.remove_network(network)],
            Command::SetGossip(view) => vec![self.desired.set_gossip(view)],
            Command::ClearGossip => {
                // Before `Command::Complete`, there is nothing to send.
                let Some(request) = self.desired.clear_gossip() else {
                    return waiter.respond_done();
                };
                vec![request]
            }
            Command::SetTunnel(desired) => vec![self.desired.set_tunnel(desired)],
            Command::Complete => self.desired.complete(),
            Command::Repeat => self.requests_to_repeat(),
            Command::Status => vec![status_request()],
            Command::End => {
                self.desired = Desired::default();
                self.peers.send_replace(PeerStates::new());
                vec![global_request(RequestKind::End(Empty {}))]
            }
        };
        if self.connection.is_some() {
            if let Err(error) = self.send_requests(requests, waiter).await {
                self.disconnect(&error);
            }
            return;
        }
        if !self.desired.needs_process() {
            // No process is running and none is needed.
            return waiter.respond_done();
        }
        // The next connection receives the complete configuration, which includes this change. The
        // caller waits under an ID that is never sent, until `resend_all` finds it by its subject.
        let last = requests.into_iter().next_back();
        self.last_id += 1;
        let subject = last.map_or(Subject::Whole, |request| request.subject);
        self.pending.insert(self.last_id, Awaited { subject, waiters: vec![waiter] });
        if self.retry_at <= Instant::now() {
            self.connect_and_resend().await;
        }
    }

    /// The complete configuration, followed by a status request whose response arrives after all
    /// others.
    fn requests_to_repeat(&self) -> Vec<PendingRequest> {
        let mut requests = self.desired.all_requests();
        requests.push(status_request());
        requests
    }

    /// Sends requests; `waiter` receives the response to the last one.
    async fn send_requests(
        &mut self,
        mut requests: Vec<PendingRequest>,
        waiter: Waiter,
    ) -> io::Result<()> {
        let last = requests.pop().expect("each command has a request");
        for request in requests {
            self.send_request(request, Vec::new()).await?;
        }
        self.send_request(last, vec![waiter]).await
    }

    async fn send_request(
        &mut self,
        request: PendingRequest,
        waiters: Vec<Waiter>,
    ) -> io::Result<()> {
        let Some(connection) = &mut self.connection else {
            return Err(ErrorKind::NotConnected.into());
        };
        self.last_id += 1;
        self.pending.insert(self.last_id, Awaited { subject: request.subject, waiters });
        let message = Request { id: self.last_id, kind: Some(request.kind) };
        let descriptors: Vec<_> = request.descriptor.iter().map(|fd| fd.as_fd()).collect();
        connection.send(&message, &descriptors).await
    }

    fn handle_message(&mut self, response: Response) {
        match (response.id, response.kind) {
            (EVENT_ID, Some(ResponseKind::Peers(peers))) => match peers.parse() {
                Ok(states) => {
                    self.peers.send_if_modified(|known| {
                        let is_new = *known != states;
                        *known = states;
                        is_new
                    });
                }
                Err(error) => tracing::warn!(%error, "datapath process sent invalid peer list"),
            },
            (EVENT_ID, Some(ResponseKind::Warning(text))) => {
                tracing::warn!(warning = text, "datapath process reported a problem")
            }
            (id, kind) => {
                let Some(Awaited { subject, waiters }) = self.pending.remove(&id) else { return };
                let kind =
                    kind.unwrap_or_else(|| ResponseKind::Refused(String::from("empty response")));
                if let (ResponseKind::Refused(reason), []) = (&kind, &*waiters) {
                    tracing::warn!(?subject, reason, "datapath process rejected request");
                }
                for waiter in waiters {
                    waiter.respond(&kind);
                }
            }
        }
    }

    /// Drops a failed connection and schedules an immediate reconnect, which resends everything.
    fn disconnect(&mut self, error: &io::Error) {
        tracing::warn!(%error, "lost connection to datapath process");
        self.connection = None;
        self.retry_at = Instant::now();
        self.backoff.reset();
    }

    /// Connects to the process, starts it if needed, and sends the configuration.
    async fn connect_and_resend(&mut self) {
        match self.connect().await {
            Ok(None) => {}
            Ok(Some(connection)) => {
                self.connection = Some(connection);
                match self.resend_all().await {
                    Ok(()) => {
                        self.backoff.reset();
                        self.connections.send_modify(|count| *count += 1);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "lost connection to datapath process");
                        self.fail_pending(&error.to_string());
                    }
                }
            }
            Err(reason) => {
                tracing::warn!(reason, "failed to connect to datapath process");
                self.fail_pending(&reason);
            }
        }
    }

    /// Reports a temporary failure to all waiting callers.
    fn fail_pending(&mut self, reason: &str) {
        self.connection = None;
        // Clear the states of the peers, which would otherwise be mistaken for current ones.
        self.peers.send_if_modified(|known| {
            let had_peers = !known.is_empty();
            known.clear();
            had_peers
        });
        self.retry_at = Instant::now() + self.backoff.next_delay(failure::random());
        for (_, Awaited { waiters, .. }) in self.pending.drain() {
            for waiter in waiters {
                waiter.fail(Error::Unreachable {
                    socket: self.options.socket.clone(),
                    reason: reason.to_owned(),
                });
            }
        }
    }

    /// Sends the complete configuration, including for callers that waited on an earlier
    /// connection.
    async fn resend_all(&mut self) -> io::Result<()> {
        let mut waiting: HashMap<Subject, Vec<Waiter>> = HashMap::new();
        for (_, Awaited { subject, waiters }) in self.pending.drain() {
            waiting.entry(subject).or_default().extend(waiters);
        }
        // The callers that wait for a subject must get the response to its last request. So they
        // are assigned to the requests in reverse order, and the requests are sent in the original
        // one.
        let mut assigned = Vec::new();
        for request in self.desired.all_requests().into_iter().rev() {
            let waiters = waiting.remove(&request.subject).unwrap_or_default();
            assigned.push((request, waiters));
        }
        for (request, waiters) in assigned.into_iter().rev() {
            self.send_request(request, waiters).await?;
        }
        for waiter in waiting.into_values().flatten() {
            // No request was sent for these callers. A status request is repeated; any other caller
            // waits for a setting that is no longer desired, and so has nothing left to wait for.
            match waiter {
                Waiter::Status(_) => {
                    self.send_request(status_request(), vec![waiter]).await?;
                }
                Waiter::Done(_) | Waiter::Bound(_) => waiter.respond_done(),
            }
        }
        Ok(())
    }

    /// Opens a connection and exchanges `Hello`. `None` if no process exists and none is needed.
    async fn connect(&mut self) -> Result<Option<Connection>, String> {
        let program = self.load_program().await.map_err(|error| failure::chain(&error))?;
        let stream = match fd_socket::connect(&self.options.socket) {
            Ok(stream) => stream,
            Err(error) if is_not_listening(&error) => {
                if !self.desired.needs_process() {
                    return Ok(None);
                }
                self.start(&program, &[]).await?
            }
            Err(error) => return Err(error.to_string()),
        };
        let open = async |stream| {
            let opened = Connection::open(stream, &self.options.socket, program.release()).await;
            opened.map_err(|error| format!("handshake failed: {error}"))
        };
        let (connection, release) = open(stream).await?;
        if release == program.release() {
            return Ok(Some(connection));
        }
        tracing::info!(from = release, to = program.release(), "replacing datapath process");
        drop(connection);
        let (successor, _) = open(self.start(&program, &["--take-over"]).await?).await?;
        Ok(Some(successor))
    }

    async fn load_program(&mut self) -> Result<Arc<DetachedProgram>, Error> {
        if let Some(program) = &self.program {
            return Ok(Arc::clone(program));
        }
        let found = self.options.program.path(PROGRAM);
        let path = found.map_err(|source| Error::Load { path: "/proc/self/exe".into(), source })?;
        let load = move || {
            DetachedProgram::load(PROGRAM, &path).map_err(|source| Error::Load { path, source })
        };
        let loaded = tokio::task::spawn_blocking(load).await.map_err(|_| Error::Ended)?;
        let program = Arc::new(loaded?);
        self.program = Some(Arc::clone(&program));
        Ok(program)
    }

    async fn start(
        &self,
        program: &Arc<DetachedProgram>,
        flags: &'static [&'static str],
    ) -> Result<std::os::unix::net::UnixStream, String> {
        let program = Arc::clone(program);
        let socket = self.options.socket.clone();
        tokio::task::spawn_blocking(move || program.start(&socket, flags))
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("failed to start it: {error}"))
    }
}

impl Waiter {
    /// Passes a response to the caller, which may have stopped waiting.
    fn respond(self, kind: &ResponseKind) {
        let refused = |reason: &str| Error::Refused(reason.to_owned());
        match (self, kind) {
            (waiter, ResponseKind::Refused(reason)) => waiter.fail(refused(reason)),
            (Self::Done(reply), _) => drop(reply.send(Ok(()))),
            (Self::Bound(reply), ResponseKind::Bound(bound)) => {
                // The process sends 16-bit ports, for which protobuf has no type.
                let to_port = |number: u32| u16::try_from(number).unwrap_or_default();
                let ports = BoundPorts { udp: to_port(bound.udp), tcp: to_port(bound.tcp) };
                drop(reply.send(Ok(ports)));
            }
            // `resend_all` has found that the sandbox is no longer desired.
            (Self::Bound(reply), _) => drop(reply.send(Err(refused("the sandbox was removed")))),
            (Self::Status(reply), ResponseKind::Status(status)) => {
                let status = status.clone().parse().map(Some);
                drop(reply.send(status.map_err(|error| refused(&error.to_string()))));
            }
            // The service has answered by itself, because no process runs.
            (Self::Status(reply), _) => drop(reply.send(Ok(None))),
        }
    }

    fn respond_done(self) {
        self.respond(&ResponseKind::Done(Empty {}));
    }

    fn fail(self, error: Error) {
        match self {
            Self::Done(reply) => drop(reply.send(Err(error))),
            Self::Bound(reply) => drop(reply.send(Err(error))),
            Self::Status(reply) => drop(reply.send(Err(error))),
        }
    }
}

/// A request that concerns the whole process.
fn global_request(kind: RequestKind) -> PendingRequest {
    PendingRequest { subject: Subject::Whole, kind, descriptor: None }
}

fn status_request() -> PendingRequest {
    global_request(RequestKind::Status(Empty {}))
}

/// Receives the next message. Never completes without a connection.
async fn receive(connection: &mut Option<Connection>) -> io::Result<Response> {
    match connection {
        Some(connection) => connection.receive().await,
        None => std::future::pending().await,
    }
}
