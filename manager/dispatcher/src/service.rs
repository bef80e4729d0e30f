//! gRPC service: registers agents and permits requests to containers, or redirects to the leader.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::dispatcher::dispatcher_server::{Dispatcher as Rpc, DispatcherServer};
use proto::dispatcher::{self as wire, agent_message};
use proto::rpc::{Encode, Responses, Streaming, streamed};
use seal::SealKey;
use store::{Action, ProposeError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};
use types::id::ParseIdError;
use types::node::{NodeDescription, NodeState, NodeStatus};
use types::reboot::BootId;
use types::{ContainerRequest, Node, NodeId, TaskId};

use crate::Dispatcher;
use crate::copies::{self, Refusal};
use crate::description::checked_description;
use crate::leadership::{Leadership, not_registered};
use crate::liveness::{Registered, TooManyRegistrations};
use crate::mailbox::Mailbox;
use crate::reboots;
use crate::session::Session;
use crate::wireguard_keys;
use crate::writer::write_failure_status;

/// Largest message from an agent: a full batch of reports with long texts.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Time limit for the registration message.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of messages that wait for the connection.
const OUTGOING_MAX: usize = 16;
/// Attempts to reinstate tasks, each of which fails if a replacement changes at the same moment.
const REINSTATE_ATTEMPTS_MAX: usize = 3;

impl Dispatcher {
    fn not_leader(&self) -> Status {
        let mut status = Status::failed_precondition("this manager is not the leader");
        let leader = (self.options.leader_addr)();
        if let Some(value) = leader.and_then(|addr| MetadataValue::try_from(addr).ok()) {
            status.metadata_mut().insert(proto::LEADER_KEY, value);
        }
        status
    }

    /// Creates the gRPC service. The extensions of each request must contain the caller's identity
    /// and address ([`transport::authorize`]).
    #[must_use]
    pub fn into_service(self) -> DispatcherServer {
        DispatcherServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[boxed::future]
impl Rpc for Dispatcher {
    async fn session(
        &self,
        request: Request<Streaming<wire::AgentMessage>>,
    ) -> Result<Response<Responses<Box<dyn Encode>>>, Status> {
        let peer = *transport::authorize::node(&request)?;
        let node = peer.node_id;
        let addr = transport::authorize::origin(&request)?
            .remote_addr
            .map(|socket| socket.ip().to_canonical());
        let Some(leadership) = self.leadership() else { return Err(self.not_leader()) };
        let mut incoming = request.into_inner();
        let mut registration = match read_first_message(&mut incoming).await? {
            FirstMessage::Registration(registration) => *registration,
            FirstMessage::Copy(report) => {
                return Err(leadership.copies.refuse(node, &report.hostname, addr));
            }
        };
        check_level(&leadership, &registration.description)?;
        let admission = copies::admit(&leadership, node, registration.boot_id.as_ref()).await;
        admission.map_err(|refusal| match refusal {
            Refusal::Copy => {
                leadership.copies.refuse(node, &registration.description.hostname, addr)
            }
            Refusal::Undecided => {
                Status::unavailable("the node's session from before its reboot has not ended yet")
            }
        })?;
        let seal_key = registration.seal_key.take();
        let mailbox =
            Arc::new(Mailbox::new(&leadership.ended).with_boot_id(registration.boot_id.clone()));
        let registered = register(&leadership, node, &mailbox)?;
        let number = registered.number;
        if let Err(status) = mark_ready(&leadership, node, addr, registration, &registered).await {
            // The node is registered but gets no session, so its grace period must start.
            let limits = leadership.limits();
            leadership.liveness().connection_lost(node, number, Instant::now(), limits);
            leadership.expiry_changed.notify_one();
            mailbox.end(status.clone());
            return Err(status);
        }
        tracing::info!(%node, resumed = registered.is_resumed, "node registered");
        let (outgoing, stream) = mpsc::channel(OUTGOING_MAX);
        let session =
            Session::new(leadership.clone(), node, number, mailbox, outgoing, seal_key, peer.role);
        leadership.sessions.spawn(session.run(incoming));
        let messages =
            ReceiverStream::new(stream).map(|message| Ok(Box::new(message?) as Box<dyn Encode>));
        Ok(streamed(messages))
    }

    /// Allows the calling manager to forward a request, such as exec, to a container on a node.
    async fn permit_container(
        &self,
        request: Request<wire::PermitContainerRequest>,
    ) -> Result<Response<wire::PermitContainerResponse>, Status> {
        let manager = transport::authorize::node(&request)?.node_id;
        let message = request.into_inner();
        let invalid = |problem: String| Status::invalid_argument(problem);
        let node =
            message.node_id.parse().map_err(|error: ParseIdError| invalid(error.to_string()))?;
        let forwarded = ContainerRequest::try_from(message.request.unwrap_or_default())
            .map_err(|error| invalid(error.to_string()))?;
        let permitted = self.permit(manager, node, &forwarded);
        let permission_id = permitted.ok_or_else(|| self.not_leader())??;
        Ok(Response::new(wire::PermitContainerResponse { permission_id }))
    }
}

enum FirstMessage {
    Registration(Box<Registration>),
    /// The machine was refused before, and wants no session.
    Copy(wire::CopyReport),
}

struct Registration {
    /// `None` if the kernel has not provided one.
    boot_id: Option<BootId>,
    description: NodeDescription,
    /// Public key with which secrets are encrypted for the agent; without one it receives none.
    seal_key: Option<SealKey>,
    /// The addresses from which the machine can connect.
    own_addresses: Vec<IpAddr>,
    /// The tasks that the node runs, and has no order to stop.
    running: BTreeSet<TaskId>,
}

/// Reads the first message of a session.
async fn read_first_message(
    incoming: &mut Streaming<wire::AgentMessage>,
) -> Result<FirstMessage, Status> {
    let first = tokio::time::timeout(REGISTER_TIMEOUT, incoming.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the registration message is missing"))??;
    match first.and_then(|message| message.message) {
        Some(agent_message::Message::Register(wire::Register {
            description,
            seal_key,
            own_addresses,
            running_task_ids,
            boot_id,
        })) => {
            // The addresses, the tasks and the key are optional, so invalid ones count as absent.
            let own = own_addresses.iter().filter_map(|address| address.parse().ok());
            let description = checked_description(description.unwrap_or_default())?;
            let seal_key = SealKey::try_from(&seal_key[..]).ok();
            let running = running_task_ids.iter().filter_map(|id| id.parse().ok()).collect();
            Ok(FirstMessage::Registration(Box::new(Registration {
                boot_id: BootId::new(&boot_id),
                description,
                seal_key,
                own_addresses: own.collect(),
                running,
            })))
        }
        Some(agent_message::Message::Copy(report)) => Ok(FirstMessage::Copy(report)),
        Some(_) | None => Err(Status::invalid_argument("the first message must be a registration")),
    }
}

/// Refuses a node that has missed an upgrade, so that no other code has to check its version.
fn check_level(leadership: &Leadership, description: &NodeDescription) -> Result<(), Status> {
    let state = leadership.store.state();
    if state.cluster().is_none_or(|cluster| description.feature_level >= cluster.feature_level) {
        return Ok(());
    }
    Err(Status::failed_precondition(
        "this node is too old for the features that the swarm uses: upgrade it with `swarmctl node \
         add ssh://USER@HOST`",
    ))
}

fn register(
    leadership: &Leadership,
    node: NodeId,
    mailbox: &Arc<Mailbox>,
) -> Result<Registered<Arc<Mailbox>>, Status> {
    if leadership.store.state().node(node).is_none() {
        return Err(not_registered(node));
    }
    let now = Instant::now();
    let limits = leadership.limits();
    let mut registered = leadership
        .liveness()
        .register(node, mailbox.clone(), now, limits)
        .map_err(|TooManyRegistrations| {
            Status::unavailable(
                "too many registrations of this node: if another machine is a copy of this one, run \
                 `swarmctl leave --force` on the copy",
            )
        })?;
    if let Some(old) = registered.superseded.take() {
        old.end(Status::aborted("the node opened a new session"));
    }
    leadership.failure_detector.lock().responded(node);
    leadership.expiry_changed.notify_one();
    Ok(registered)
}

/// Marks the node as ready. `source_addr` is the source address of the connection.
async fn mark_ready(
    leadership: &Leadership,
    node: NodeId,
    source_addr: Option<IpAddr>,
    registration: Registration,
    registered: &Registered<Arc<Mailbox>>,
) -> Result<(), Status> {
    let Registration { mut description, own_addresses, running, boot_id, .. } = registration;
    let state = leadership.store.state();
    let stored = state.node(node).ok_or_else(|| not_registered(node))?;
    let dropped = wireguard_keys::keep_own_keys(&mut description, node, &state);
    if dropped > 0 {
        tracing::warn!(%node, foreign_keys = dropped, "dropped WireGuard keys of other nodes");
    }
    // Sets `description.missing_volumes`.
    volumes::note_description(&state, stored, &mut description, volumes::Occasion::Registration);
    let mut actions = vec![];
    if !description.missing_volumes.is_empty() {
        let volumes = &description.missing_volumes;
        tracing::warn!(%node, ?volumes, "a node has returned without volumes");
        let returned = Node { description: Some(description.clone()), ..Node::clone(stored) };
        actions = volumes::reject_without_volumes(&state, &returned, leadership.system.now());
    }
    let addr = observed_address(stored, source_addr).map(|observed| {
        let manager_ips = state.managers().filter_map(|manager| manager.advertised_ip());
        let prefers_reported = is_translated(observed, &own_addresses, stored, manager_ips);
        match description.network.data_path.first() {
            Some(reported) if prefers_reported => *reported,
            Some(_) | None => observed,
        }
    });
    let is_already_stored = registered.is_resumed
        && stored.status.state == NodeState::Ready
        && stored.status.addr == addr
        && stored.description.as_ref() == Some(&description);
    if !is_already_stored {
        let status = NodeStatus { state: NodeState::Ready, addr, ..NodeStatus::default() };
        actions.push(Action::NodeStatus { node, status, description: Some(description) });
    }
    reinstate_tasks(leadership, node, &running, &actions).await.map_err(write_failure_status)?;
    // Even without actions, this lets a quorum confirm that the state is current. A leader that was
    // replaced without noticing would otherwise send old assignments.
    leadership.writer.commit(actions).await.map_err(write_failure_status)?;
    reboots::finish(leadership, node, boot_id.as_ref()).await.map_err(write_failure_status)
}

/// Decides between the tasks of a returning node and their replacements. The store can refuse that,
/// so it bypasses the writer. The caller must still commit `registration`.
async fn reinstate_tasks(
    leadership: &Leadership,
    node: NodeId,
    running: &BTreeSet<TaskId>,
    registration: &[Action],
) -> Result<(), ProposeError> {
    for _ in 0..REINSTATE_ATTEMPTS_MAX {
        let state = leadership.store.state();
        let Some(stored) = state.node(node) else { break };
        // There are no transactions once an attempt has made the node ready.
        for transaction in orchestrator::reinstate(&state, stored, running, registration) {
            match leadership.proposer.propose(transaction).await {
                Ok(_) => {
                    tracing::info!(%node, "node has returned, and keeps the tasks that still run")
                }
                Err(error @ (ProposeError::Refused(_) | ProposeError::TooLarge { .. })) => {
                    tracing::warn!(%node, %error, "failed to keep the tasks of a returning node");
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Whether the source address belongs to a load balancer or NAT in front of a manager, so that the
/// address that the node reports is stored instead. For a worker, the source must also be the
/// advertised address of a manager: a worker could otherwise claim any address, and so match
/// placement constraints.
fn is_translated(
    addr: IpAddr,
    own_addresses: &[IpAddr],
    node: &Node,
    mut manager_ips: impl Iterator<Item = IpAddr>,
) -> bool {
    // If the agent reports no addresses, no source counts as foreign.
    let is_foreign =
        !own_addresses.is_empty() && !addr.is_loopback() && !own_addresses.contains(&addr);
    is_foreign
        && (node.spec.role == types::NodeRole::Manager || manager_ips.any(|known| known == addr))
}

/// Address of the node: the source of its connection. A manager's own agent may connect over
/// loopback, in which case the manager's advertised address is preferred.
fn observed_address(node: &Node, source_addr: Option<IpAddr>) -> Option<IpAddr> {
    match source_addr {
        Some(ip) if !ip.is_loopback() => Some(ip),
        Some(_) | None => node.advertised_ip().or(source_addr).or(node.status.addr),
    }
}
