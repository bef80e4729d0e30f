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
//! new daemon     Hello shows another release: start a successor with --take-over
//! ```

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use failure::Backoff;
use fd_socket::{Channel, DetachedProgram, is_not_listening};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use types::NetworkId;

use crate::desired::{Desired, PendingRequest, Subject};
use crate::message::{Empty, Hello, Request, RequestKind, Response, ResponseKind};
use crate::{
    BoundPorts, Error, GossipView, NetworkRecords, Options, PROGRAM, PROTOCOL, PeerStates,
    RecordSet, SandboxId, SandboxView, Status,
};

/// Time limit for the response to `Hello`. The process may first have to take over from its
/// predecessor.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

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
        reply: Reply<BoundPorts>,
    },
    RemoveSandbox {
        id: SandboxId,
        reply: Reply<()>,
    },
    SetNetwork {
        records: NetworkRecords,
        reply: Reply<()>,
    },
    UpdateNetwork {
        network: NetworkId,
        sets: Vec<RecordSet>,
        removed: Vec<String>,
        reply: Reply<()>,
    },
    RemoveNetwork {
        network: NetworkId,
        reply: Reply<()>,
    },
    SetGossip {
        view: GossipView,
        reply: Reply<()>,
    },
    ClearGossip(Reply<()>),
    SetTunnel {
        desired: Arc<tunnel::DesiredTunnels>,
        reply: Reply<()>,
    },
    Complete(Reply<()>),
    Repeat(Reply<()>),
    Status(Reply<Option<Status>>),
    End(Reply<()>),
}

/// A caller that waits for a response.
#[derive(Debug)]
enum Waiter {
    Done(Reply<()>),
    Bound(Reply<BoundPorts>),
    Status(Reply<Option<Status>>),
}

/// The task that executes the commands of all [`crate::Datapath`] handles.
#[derive(Debug)]
pub struct Service {
    options: Options,
    commands: mpsc::Receiver<Command>,
    peers: watch::Sender<PeerStates>,
    /// Number of connections made so far.
    connections: watch::Sender<u64>,
    /// The executable in memory, loaded at the first attempt to connect.
    program: Option<Arc<DetachedProgram>>,
    desired: Desired,
    channel: Option<Channel>,
    /// Requests without a response, by ID.
    pending: HashMap<u64, (Subject, Vec<Waiter>)>,
    last_id: u64,
    retry_at: Instant,
    retry: Backoff,
}

impl Service {
    pub(crate) fn new(
        options: Options,
        commands: mpsc::Receiver<Command>,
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
            channel: None,
            pending: HashMap::new(),
            last_id: 0,
            retry_at: Instant::now(),
            retry: Backoff::new(RETRY_MIN, RETRY_MAX),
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
        loop {
            let must_connect = self.channel.is_none() && self.desired.needs_process();
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(command) => self.handle_command(command).await,
                    None => return,
                },
                frame = receive(&mut self.channel), if self.channel.is_some() => match frame {
                    Ok(response) => self.handle_message(response),
                    Err(error) => {
                        tracing::warn!(%error, "lost connection to datapath process");
                        self.disconnect();
                    }
                },
                () = sleep_until(self.retry_at), if must_connect => self.connect_and_resend().await,
            }
        }
    }

    async fn handle_command(&mut self, command: Command) {
        let (requests, waiter) = match command {
            Command::SetSandbox { id, namespace, view, reply } => {
                let request = self.desired.set_sandbox(id, namespace, view);
                (vec![request], Waiter::Bound(reply))
            }
            Command::RemoveSandbox { id, reply } => {
                (vec![self.desired.remove_sandbox(&id)], Waiter::Done(reply))
            }
            Command::SetNetwork { records, reply } => {
                (self.desired.set_network(records), Waiter::Done(reply))
            }
            Command::UpdateNetwork { network, sets, removed, reply } => {
                let requests = self.desired.update_network(network, sets, removed);
                (requests, Waiter::Done(reply))
            }
            Command::RemoveNetwork { network, reply } => {
                (vec![self.desired.remove_network(network)], Waiter::Done(reply))
            }
            Command::SetGossip { view, reply } => {
                (vec![self.desired.set_gossip(view)], Waiter::Done(reply))
            }
            Command::ClearGossip(reply) => {
                let requests = self.desired.clear_gossip().into_iter().collect::<Vec<_>>();
                let waiter = Waiter::Done(reply);
                // Until the configuration is complete, there is nothing to send.
                if requests.is_empty() {
                    return waiter.respond(&ResponseKind::Done(Empty {}));
                }
                (requests, waiter)
            }
            Command::SetTunnel { desired, reply } => {
                (vec![self.desired.set_tunnel(desired)], Waiter::Done(reply))
            }
            Command::Complete(reply) => (self.desired.complete(), Waiter::Done(reply)),
            Command::Repeat(reply) => (self.requests_to_repeat(), Waiter::Done(reply)),
            Command::Status(reply) => {
                (vec![global_request(RequestKind::Status(Empty {}))], Waiter::Status(reply))
            }
            Command::End(reply) => {
                self.desired = Desired::default();
                self.peers.send_replace(PeerStates::new());
                (vec![global_request(RequestKind::End(Empty {}))], Waiter::Done(reply))
            }
        };
        if self.channel.is_some() {
            return self.send_requests(requests, waiter).await;
        }
        if !self.desired.needs_process() {
            // No process is running and none is needed.
            return waiter.respond(&ResponseKind::Done(Empty {}));
        }
        // The next connection receives the complete configuration, which includes this change. The
        // caller waits for the response about the same subject.
        let last = requests.into_iter().next_back();
        self.last_id += 1;
        let subject = last.map_or(Subject::Whole, |request| request.subject);
        self.pending.insert(self.last_id, (subject, vec![waiter]));
        if self.retry_at <= Instant::now() {
            self.connect_and_resend().await;
        }
    }

    /// The complete configuration, followed by a status request whose response arrives after all
    /// others.
    fn requests_to_repeat(&self) -> Vec<PendingRequest> {
        let mut requests = self.desired.all_requests();
        requests.push(global_request(RequestKind::Status(Empty {})));
        requests
    }

    /// Sends requests; `waiter` receives the response to the last one.
    async fn send_requests(&mut self, requests: Vec<PendingRequest>, waiter: Waiter) {
        let mut waiter = Some(waiter);
        let count = requests.len();
        for (index, request) in requests.into_iter().enumerate() {
            let waiters =
                if index + 1 == count { waiter.take().into_iter().collect() } else { Vec::new() };
            if let Err(error) = self.send_request(request, waiters).await {
                tracing::warn!(%error, "lost connection to datapath process");
                // The next process receives everything again.
                return self.disconnect();
            }
        }
    }

    async fn send_request(
        &mut self,
        request: PendingRequest,
        waiters: Vec<Waiter>,
    ) -> io::Result<()> {
        let Some(channel) = &mut self.channel else { return Err(ErrorKind::NotConnected.into()) };
        self.last_id += 1;
        self.pending.insert(self.last_id, (request.subject, waiters));
        let message = Request { id: self.last_id, kind: Some(request.kind) };
        let descriptors: Vec<_> = request.descriptor.iter().map(|fd| fd.as_fd()).collect();
        channel.send(&message, &descriptors).await
    }

    fn handle_message(&mut self, response: Response) {
        match (response.id, response.kind) {
            // ID 0 marks an event, which answers no request.
            (0, Some(ResponseKind::Peers(peers))) => match peers.parse() {
                Ok(states) => {
                    self.peers.send_if_modified(|known| {
                        let is_new = *known != states;
                        *known = states;
                        is_new
                    });
                }
                Err(error) => tracing::warn!(%error, "datapath process sent invalid peer list"),
            },
            (0, Some(ResponseKind::Warning(text))) => {
                tracing::warn!(warning = text, "datapath process reported a problem")
            }
            (id, kind) => {
                let Some((subject, waiters)) = self.pending.remove(&id) else { return };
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

    /// Drops the connection and schedules an immediate reconnect.
    fn disconnect(&mut self) {
        self.channel = None;
        self.retry_at = Instant::now();
        self.retry.reset();
    }

    /// Connects to the process, starts it if needed, and sends the configuration.
    async fn connect_and_resend(&mut self) {
        match self.connect().await {
            Ok(None) => {}
            Ok(Some(channel)) => {
                self.channel = Some(channel);
                match self.resend_all().await {
                    Ok(()) => {
                        self.retry.reset();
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
        self.channel = None;
        // Clear the states of the peers, which would otherwise be mistaken for current ones.
        self.peers.send_if_modified(|known| !std::mem::take(known).is_empty());
        self.retry_at = Instant::now() + self.retry.next_delay(failure::random());
        for (_, (_, waiters)) in self.pending.drain() {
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
        for (_, (subject, waiters)) in self.pending.drain() {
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
                    self.send_request(global_request(RequestKind::Status(Empty {})), vec![waiter])
                        .await?;
                }
                Waiter::Done(_) | Waiter::Bound(_) => waiter.respond(&ResponseKind::Done(Empty {})),
            }
        }
        Ok(())
    }

    /// Opens a connection and exchanges `Hello`. `None` if no process exists and none is needed.
    async fn connect(&mut self) -> Result<Option<Channel>, String> {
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
        let (channel, release) = handshake(stream, &program).await?;
        if release == program.release() {
            return Ok(Some(channel));
        }
        tracing::info!(from = release, to = program.release(), "replacing datapath process");
        drop(channel);
        let successor = self.start(&program, &["--take-over"]).await?;
        let (channel, _) = handshake(successor, &program).await?;
        Ok(Some(channel))
    }

    async fn load_program(&mut self) -> Result<Arc<DetachedProgram>, Error> {
        if let Some(program) = &self.program {
            return Ok(Arc::clone(program));
        }
        let failed = |path| move |source| Error::Load { path, source };
        let path = self.options.program.path(PROGRAM).map_err(failed("/proc/self/exe".into()))?;
        let load = move || DetachedProgram::load(PROGRAM, &path).map_err(failed(path));
        let program = tokio::task::spawn_blocking(load).await;
        let program = Arc::new(program.map_err(|_| Error::Ended)??);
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
                let port = |port: u32| u16::try_from(port).unwrap_or_default();
                let ports = BoundPorts { udp: port(bound.udp), tcp: port(bound.tcp) };
                drop(reply.send(Ok(ports)));
            }
            (Self::Bound(reply), _) => drop(reply.send(Err(refused("the sandbox was removed")))),
            (Self::Status(reply), ResponseKind::Status(status)) => {
                let status = status.clone().parse().map(Some);
                drop(reply.send(status.map_err(|error| refused(&error.to_string()))));
            }
            // The service has answered by itself, because no process runs.
            (Self::Status(reply), _) => drop(reply.send(Ok(None))),
        }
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

async fn receive(channel: &mut Option<Channel>) -> io::Result<Response> {
    match channel {
        Some(channel) => match channel.receive().await? {
            Some(frame) => frame.decode(),
            None => Err(ErrorKind::UnexpectedEof.into()),
        },
        None => std::future::pending().await,
    }
}

/// Sends `Hello` and waits for the response. Also returns the release (digest) of the process.
async fn handshake(
    stream: std::os::unix::net::UnixStream,
    program: &DetachedProgram,
) -> Result<(Channel, String), String> {
    let handshake = async {
        let mut channel = Channel::new(tokio::net::UnixStream::from_std(stream)?);
        let hello = Request {
            id: 1,
            kind: Some(RequestKind::Hello(Hello {
                protocol: PROTOCOL,
                release: program.release().to_owned(),
            })),
        };
        channel.send(&hello, &[]).await?;
        loop {
            let Some(frame) = channel.receive().await? else {
                return Err(ErrorKind::UnexpectedEof.into());
            };
            match frame.decode::<Response>()?.kind {
                Some(ResponseKind::Welcome(welcome)) => return Ok((channel, welcome.release)),
                Some(ResponseKind::Refused(reason)) => return Err(io::Error::other(reason)),
                // An event, which is not the response.
                Some(_) | None => {}
            }
        }
    };
    match timeout(HELLO_TIMEOUT, handshake).await {
        Ok(result) => result.map_err(|error| format!("handshake failed: {error}")),
        Err(_) => Err(String::from("no response to the handshake")),
    }
}
