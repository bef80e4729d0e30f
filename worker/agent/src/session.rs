//! Session with the leader: sends heartbeats and statuses, receives assignments and notices.
//!
//! A session has no state that must survive it: tasks keep running without one, and their statuses
//! and the node's events stay in outboxes until the leader acknowledges them. The session ends if
//! the leader is silent for two heartbeat periods, if a set of assignments is missing, or if the
//! queue of outgoing messages is full. The agent then searches for the leader again.
//!
//! ```text
//! agent  -> leader   Register                    (in `leader_discovery`)
//! leader -> agent    Started, Node(notice), Assignments(complete)
//! agent  -> leader   Statuses(7), Events(3)      repeated if the last session has not stored them
//! leader -> agent    Ack(7), EventsAck(3)
//! agent  -> leader   Heartbeat                   each period; the leader answers each one
//! leader -> agent    ConfirmEndpoints            answered with EndpointsApplied
//! agent  -> leader   Disconnect                  when the daemon stops
//! ```
//!
//! The *endpoint table* has the networks, peers, and addresses of tasks and services that this node
//! knows. A session also ends after a *recovery*, in which another manager replaces all others.

use std::sync::Arc;
use std::time::Duration;

use background::joined;
use executor::{ConnectedContainers, DeadPeers, Executor, NodeNetworks};
use proto::dispatcher as wire;
use proto::dispatcher::agent_message::Message as ToManager;
use proto::dispatcher::manager_message::Message as ToAgent;
use proto::rpc::Streaming;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use types::certificate::RouteKeys;
use types::host_check::HostCheckOrder;
use types::logs::RETENTION_DEFAULT;
use types::node::{NodeDescription, TlsInfo};
use types::reboot::BootId;
use types::route::FailingRoute;
use types::{Activity, FEATURE_LEVEL, NodeId, System, Timestamp};

use crate::announcement::wait_for_later_recovery;
use crate::assignments::{ApplyMode, Cursor};
use crate::endpoint_store::EndpointStore;
use crate::event_outbox::Outbox;
use crate::images::{self, ImageRequests};
use crate::leader_discovery::Established;
use crate::load::LoadMeter;
use crate::managers::Managers;
use crate::memory::MemoryMeter;
use crate::outbox::Batch;
use crate::tasks::Tasks;
use crate::{Announcement, ContainerPermissions, NodeNotice, failing_routes, logs, routes};

/// Number of heartbeat periods without a message after which the manager counts as gone. It answers
/// every heartbeat.
const SILENT_PERIODS_MAX: u32 = 2;
/// Limits for the heartbeat period that a manager requests.
const PERIOD_MIN: Duration = Duration::from_millis(10);
const PERIOD_MAX: Duration = Duration::from_secs(600);
const DESCRIBE_PERIOD: Duration = Duration::from_secs(20);
/// Maximum number of reported dead peers. A node that lost more is probably partitioned itself.
const DEAD_PEERS_MAX: usize = 1024;
const CHECKS_MAX: usize = 4;
/// Time limit for the response to a disconnect message.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(500);

type Described = Result<NodeDescription, executor::Error>;

/// State that outlives the session.
pub(crate) struct Context {
    pub(crate) node_id: NodeId,
    pub(crate) boot_id: Option<BootId>,
    pub(crate) refused_as_copy: CancellationToken,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) tasks: Tasks,
    pub(crate) networks: Arc<dyn NodeNetworks>,
    pub(crate) managers: Managers,
    pub(crate) endpoints: EndpointStore,
    /// The managers that have contacted this node, and the last recovery that it knows.
    pub(crate) announcements: watch::Sender<Announcement>,
    pub(crate) notices: watch::Sender<Option<NodeNotice>>,
    pub(crate) permissions: ContainerPermissions,
    pub(crate) event_outbox: OwnedMutexGuard<Outbox>,
    /// Canceled if the node leaves the swarm permanently.
    pub(crate) leaving: CancellationToken,
    /// Marks the session as busy during an [`Activity::begin`], so that a hang is noticed.
    pub(crate) activity: Activity,
    pub(crate) description: proto::objects::NodeDescription,
    /// At most one job that collects the next description, which can wait for a stalled disk.
    pub(crate) describing: JoinSet<Described>,
    /// Trusted root CA and certificate issuer.
    pub(crate) tls: watch::Receiver<TlsInfo>,
    pub(crate) images: ImageRequests,
    pub(crate) failing_routes: watch::Receiver<Vec<FailingRoute>>,
    /// Peers that gossip considers dead; `None` while the node does not run gossip.
    pub(crate) dead_peers: watch::Receiver<DeadPeers>,
    pub(crate) system: System,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    #[error("the agent is stopping")]
    Stopped,
    #[error("closed by the manager: {0}")]
    Closed(String),
    /// The manager sends nothing, or reads nothing so that the outgoing queue is full.
    #[error("manager heartbeat timed out")]
    Silent,
    #[error("the manager was replaced in a recovery of the swarm")]
    Obsolete,
    #[error(transparent)]
    Mismatch(#[from] crate::assignments::Mismatch),
}

/// Runs the session until it breaks or the agent stops.
pub(crate) async fn run(
    context: &mut Context,
    established: Established,
    shutdown: &CancellationToken,
) -> Ended {
    let publish_logs = logs::publish(established.channel, context.tasks.clone(), context.node_id);
    let report_requests = routes::report_requests(
        context.endpoints.watch(),
        context.networks.clone(),
        established.outgoing.clone(),
    );
    let report_failures =
        failing_routes::report(context.failing_routes.clone(), established.outgoing.clone());
    let mut session = Session {
        context,
        outgoing: established.outgoing,
        cursor: Cursor::default(),
        heartbeat_period: clamped_period(established.started.heartbeat_period),
        recovered_at: Timestamp(established.started.recovered_at),
        last_message_at: Instant::now(),
        network_checks: JoinSet::new(),
        confirmation: JoinSet::new(),
        address_request: None,
        load: LoadMeter::default(),
        memory: MemoryMeter::default(),
        route_keys: RouteKeys::default(),
    };
    // previous release: its leader only sends `ConfirmEndpoints` to agents that begin with this.
    session.confirm_endpoints();
    session.context.tasks.shared.outbox.resend();
    session.context.event_outbox.begin_session();
    for request in session.context.images.waiting() {
        if let Err(ended) = session.send(ToManager::ImageRequest(request)) {
            return ended;
        }
    }
    // A new leader does not know the dead peers yet.
    session.context.dead_peers.mark_changed();
    tokio::select! {
        ended = session.serve(established.incoming, shutdown) => ended,
        never = publish_logs => match never {},
        never = report_requests => match never {},
        never = report_failures => match never {},
    }
}

struct Session<'a> {
    context: &'a mut Context,
    outgoing: tokio::sync::mpsc::Sender<wire::AgentMessage>,
    /// Checks that no set of assignments is missing.
    cursor: Cursor,
    heartbeat_period: Duration,
    /// Last recovery that the manager knows.
    recovered_at: Timestamp,
    last_message_at: Instant,
    network_checks: JoinSet<wire::NetworksChecked>,
    /// Waits until the networks use the endpoint table, after the last `ConfirmEndpoints`.
    confirmation: JoinSet<()>,
    /// The local containers whose addresses were requested. The leader handles one request at a time.
    address_request: Option<ConnectedContainers>,
    load: LoadMeter,
    memory: MemoryMeter,
    route_keys: RouteKeys,
}

impl Session<'_> {
    async fn serve(
        &mut self,
        mut incoming: Streaming<wire::ManagerMessage>,
        shutdown: &CancellationToken,
    ) -> Ended {
        let tasks = self.context.tasks.clone();
        let executor = Arc::clone(&self.context.executor);
        let networks = Arc::clone(&self.context.networks);
        let mut describe_timer = tokio::time::interval(DESCRIBE_PERIOD);
        describe_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick would be immediate, but `Register` has just carried the description.
        describe_timer.reset();
        let mut beat_at = Instant::now() + self.heartbeat_period;
        let mut announced = self.context.announcements.subscribe();
        let mut containers = networks.connected_containers();
        // A new leader may not know the local containers yet.
        containers.mark_changed();
        loop {
            let silent_at = self.last_message_at + self.heartbeat_period * SILENT_PERIODS_MAX;
            let result = tokio::select! {
                // On a busy node, heartbeats precede all work, and messages the check for silence.
                biased;
                () = shutdown.cancelled() => return self.send_disconnect(incoming).await,
                () = wait_for_later_recovery(&mut announced, self.recovered_at) => {
                    Err(Ended::Obsolete)
                }
                () = tokio::time::sleep_until(beat_at) => {
                    beat_at = Instant::now() + self.heartbeat_period;
                    self.send(ToManager::Heartbeat(wire::Heartbeat {}))
                }
                message = incoming.message() => match message {
                    Ok(Some(message)) => self.handle_message(message).await,
                    Ok(None) => Err(Ended::Closed("end of stream".to_owned())),
                    Err(status) => Err(Ended::Closed(status.message().to_owned())),
                },
                batch = tasks.shared.outbox.next() => self.send(status_message(batch)),
                request = self.context.images.next() => self.send(ToManager::ImageRequest(request)),
                events = self.context.event_outbox.next() => self.send(ToManager::Events(events)),
                () = tokio::time::sleep_until(silent_at) => self.check_silence(silent_at),
                () = self.context.endpoints.wait_until_compaction_is_due() => {
                    self.context.endpoints.compact().await;
                    Ok(())
                }
                Some(checked) = self.network_checks.join_next() => match joined(checked) {
                    Some(checked) => self.send(ToManager::NetworksChecked(checked)),
                    None => Ok(()),
                },
                Some(applied) = self.confirmation.join_next() => {
                    // There is no result, but `joined` passes a panic on.
                    joined(applied);
                    self.send(ToManager::EndpointsApplied(wire::EndpointsApplied {}))
                }
                load = self.load.next(&executor) => self.send(ToManager::Load(load)),
                described = next_description(
                    &mut self.context.describing, &mut describe_timer, &executor, &networks,
                ), if has_room(&self.outgoing) => self.update_description(described),
                load = self.memory.next(&executor) => self.send(ToManager::Load(load)),
                Ok(()) = self.context.tls.changed() => self.send_tls_info(),
                Ok(()) = self.context.dead_peers.changed() => self.send_dead_peers(),
                Ok(()) = containers.changed(), if self.address_request.is_none() => {
                    let containers = containers.borrow_and_update().clone();
                    self.send_containers(&containers)
                }
            };
            if let Err(ended) = result {
                return ended;
            }
        }
    }

    /// Ends the session because the manager is silent. But if the timer is half a period late, this
    /// node was suspended or overloaded and messages may be unread, so the time limit restarts.
    fn check_silence(&mut self, silent_at: Instant) -> Result<(), Ended> {
        let now = Instant::now();
        if now.duration_since(silent_at) < self.heartbeat_period / 2 {
            return Err(Ended::Silent);
        }
        self.last_message_at = now;
        Ok(())
    }

    /// Sends without waiting. A full queue means that the connection is stuck.
    fn send(&self, message: ToManager) -> Result<(), Ended> {
        self.outgoing
            .try_send(wire::AgentMessage { message: Some(message) })
            .map_err(|_| Ended::Silent)
    }

    async fn handle_message(&mut self, message: wire::ManagerMessage) -> Result<(), Ended> {
        let _busy = self.context.activity.begin();
        self.last_message_at = Instant::now();
        // `None` is a message that only a newer daemon knows.
        let Some(message) = message.message else { return Ok(()) };
        match message {
            ToAgent::Started(started) => {
                self.heartbeat_period = clamped_period(started.heartbeat_period);
            }
            ToAgent::Heartbeat(ack) => self.heartbeat_period = clamped_period(ack.heartbeat_period),
            ToAgent::Assignments(set) => self.apply_assignments(set).await?,
            ToAgent::Ack(ack) => self.context.tasks.shared.outbox.acknowledge(ack.sequence),
            ToAgent::Node(notice) => self.apply_notice(notice),
            ToAgent::Measure(request) => self.load.select_tasks(&request),
            ToAgent::RouteKeys(keys) => {
                let contents = &self.context.tasks.shared.contents;
                routes::receive_keys(&mut self.route_keys, keys, contents, &*self.context.networks);
            }
            ToAgent::CheckNetworks(order) => self.start_check(&order),
            ToAgent::ConfirmEndpoints(_) => self.confirm_endpoints(),
            ToAgent::Probe(wire::HeartbeatProbe {}) => {
                self.send(ToManager::Heartbeat(wire::Heartbeat {}))?;
            }
            ToAgent::ConfirmPresence(_) => {
                self.send(ToManager::PresenceConfirmed(wire::PresenceConfirmed {}))?;
            }
            ToAgent::ImageSource(source) => self.context.images.respond(source),
            ToAgent::ImagePermission(permission) => {
                if let Ok(node) = permission.node_id.parse() {
                    self.context.executor.allow_image(node, &permission.image_digest);
                }
            }
            ToAgent::ContainerPermission(permission) => self.context.permissions.add(permission),
            ToAgent::EventsAck(ack) => self.context.event_outbox.acknowledge(ack.sequence),
            ToAgent::ContainersAttached(response) => {
                // An invalid entry is skipped, so that the other containers get their addresses.
                let entries = response.containers.into_iter();
                let attached = entries.filter_map(|entry| entry.try_into().ok()).collect();
                if let Some(requested) = self.address_request.take() {
                    self.context.networks.set_attachments(&requested, attached);
                }
            }
        }
        Ok(())
    }

    async fn apply_assignments(&mut self, set: wire::Assignments) -> Result<(), Ended> {
        let mut changes = self.cursor.accept(set)?;
        let tasks = &self.context.tasks;
        if changes.is_complete && tasks.are_newer_than(changes.version, self.recovered_at) {
            tracing::warn!(
                version = changes.version,
                "the managers have an old state: keeping tasks that it does not contain"
            );
            changes.mode = ApplyMode::Merge;
        }
        let endpoint_changes = std::mem::take(&mut changes.endpoint_changes);
        self.context.endpoints.apply(endpoint_changes, changes.mode).await;
        self.context.tasks.apply(changes);
        Ok(())
    }

    /// Requests addresses for the local containers on networks of the swarm, once they are known.
    fn send_containers(&mut self, containers: &ConnectedContainers) -> Result<(), Ended> {
        let Some(by_id) = containers else { return Ok(()) };
        self.address_request = Some(containers.clone());
        let message =
            wire::ConnectedContainers { containers: by_id.values().map(Into::into).collect() };
        self.send(ToManager::ConnectedContainers(message))
    }

    /// Has `serve` send `EndpointsApplied` once the networks use the current endpoint table.
    fn confirm_endpoints(&mut self) {
        let networks = Arc::clone(&self.context.networks);
        // Replacing the set cancels an earlier wait.
        self.confirmation = JoinSet::new();
        self.confirmation.spawn(async move { networks.endpoints_applied().await });
    }

    /// Starts the checks of networks and host that the leader orders, unless too many are running.
    fn start_check(&mut self, order: &wire::CheckNetworks) {
        if self.network_checks.len() >= CHECKS_MAX {
            return;
        }
        let context = &self.context;
        let executor = context.executor.clone();
        let networks = context.networks.clone();
        let system = context.system.clone();
        let decoded_order = order.host.clone().map(HostCheckOrder::try_from);
        let mut response = wire::NetworksChecked {
            id: order.id,
            fingerprint: context.endpoints.fingerprint(),
            ..wire::NetworksChecked::default()
        };
        self.network_checks.spawn(async move {
            match networks.check().await {
                Ok(check) => response.check = Some((&check).into()),
                Err(error) => response.error = error.to_string(),
            }
            match decoded_order {
                Some(Ok(host_order)) => {
                    let (mut findings, mut host) =
                        tokio::join!(executor.check_host(), networks.check_connections(host_order));
                    findings.append(&mut host.findings);
                    host.findings = findings;
                    host.time = system.now();
                    response.host = Some((&host).into());
                }
                Some(Err(error)) => response.error = error.to_string(),
                None => {}
            }
            response
        });
    }

    fn apply_notice(&mut self, notice: wire::NodeNotice) {
        self.context.executor.keep_images(images::decode_copies(&notice.image_copies));
        let retention = notice.log_retention.map_or(RETENTION_DEFAULT, Duration::from_nanos);
        self.context.executor.set_log_retention(retention);
        let verifies_local_images = notice.verify_local_images;
        let notice = match NodeNotice::try_from(notice) {
            Ok(notice) => notice,
            Err(error) => {
                tracing::error!(%error, "failed to decode node update from manager");
                return;
            }
        };
        // If the swarm requires it, images of local containers and builds must be signed too.
        let signing_keys = if verifies_local_images { notice.trusted_keys.clone() } else { vec![] };
        self.context.executor.set_local_keys(signing_keys);
        self.context.managers.replace(&notice.managers);
        // Peers only use those of this node's WireGuard keys that the managers have stored.
        let description = notice.node.description.as_ref();
        let known_keys = description.map(|description| description.network.wireguard_keys.clone());
        self.context.networks.set_known_keys(known_keys.unwrap_or_default());
        self.context.notices.send_replace(Some(notice));
    }

    fn update_description(&mut self, described: Described) -> Result<(), Ended> {
        match described {
            Ok(description) => {
                let mut description = proto::objects::NodeDescription::from(&description);
                description.tls.clone_from(&self.context.description.tls);
                if description != self.context.description {
                    self.context.description = description.clone();
                    self.send(ToManager::Description(description))?;
                }
            }
            Err(error) => tracing::warn!(%error, "failed to collect node description"),
        }
        Ok(())
    }

    /// Reports a new certificate or root CA immediately, because a root rotation waits for it.
    fn send_tls_info(&mut self) -> Result<(), Ended> {
        let tls = (&*self.context.tls.borrow_and_update()).into();
        self.context.description.tls = Some(tls);
        let description = self.context.description.clone();
        self.send(ToManager::Description(description))
    }

    fn send_dead_peers(&mut self) -> Result<(), Ended> {
        let dead_peers = self.context.dead_peers.borrow_and_update().clone();
        let Some(dead_peers) = dead_peers else { return Ok(()) };
        let node_ids = dead_peers.iter().take(DEAD_PEERS_MAX).map(ToString::to_string).collect();
        self.send(ToManager::DeadPeers(wire::DeadPeers { node_ids }))
    }

    async fn send_disconnect(&mut self, mut incoming: Streaming<wire::ManagerMessage>) -> Ended {
        let leaving = self.context.leaving.is_cancelled();
        let disconnect = wire::Disconnect { leaving };
        if self.send(ToManager::Disconnect(disconnect)).is_ok() {
            // The manager closes the stream after the disconnect. A timeout changes nothing.
            let drain = async { while let Ok(Some(_)) = incoming.message().await {} };
            drop(tokio::time::timeout(DISCONNECT_TIMEOUT, drain).await);
        }
        Ended::Stopped
    }
}

/// Whether half of the queue is free. On a slow connection, a burst of descriptions would otherwise
/// fill it, which ends the session. The next heartbeat causes another check at the latest.
fn has_room(outgoing: &tokio::sync::mpsc::Sender<wire::AgentMessage>) -> bool {
    outgoing.capacity() * 2 > outgoing.max_capacity()
}

/// Describes the node after its next change, or the next tick of `timer`. Cancel safe.
async fn next_description(
    job: &mut JoinSet<Described>,
    timer: &mut Interval,
    executor: &Arc<dyn Executor>,
    networks: &Arc<dyn NodeNetworks>,
) -> Described {
    loop {
        if let Some(described) = job.join_next().await.and_then(joined) {
            return described;
        }
        tokio::select! {
            biased;
            _ = timer.tick() => {}
            () = executor.description_changed() => {}
            () = networks.description_changed() => {}
        }
        let executor = Arc::clone(executor);
        let networks = Arc::clone(networks);
        job.spawn(async move { describe(&*executor, &*networks).await });
    }
}

pub(crate) async fn describe(
    executor: &dyn Executor,
    networks: &dyn NodeNetworks,
) -> Result<NodeDescription, executor::Error> {
    // Describing the networks resets their `description_changed`. It precedes the call that can
    // fail, because otherwise each failure would cause another attempt at once.
    let network = networks.describe();
    let description = executor.describe().await?;
    Ok(NodeDescription { network, feature_level: FEATURE_LEVEL, ..description })
}

fn status_message(batch: Batch) -> ToManager {
    let report = |(task, status): (types::TaskId, types::TaskStatus)| wire::TaskReport {
        task_id: task.to_string(),
        status: Some((&status).into()),
    };
    ToManager::Statuses(wire::StatusBatch {
        sequence: batch.sequence,
        reports: batch.reports.into_iter().map(report).collect(),
    })
}

fn clamped_period(nanos: u64) -> Duration {
    Duration::from_nanos(nanos).clamp(PERIOD_MIN, PERIOD_MAX)
}
