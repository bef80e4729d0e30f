//! Session of an agent: stores its reports and sends its assignments.
//!
//! The module `service` accepts the registration and spawns the session. The leader queues no
//! changes for a session: it notes in the mailbox which objects have changed (*dirty* marks), and
//! the session sends the difference between the current state and what it has sent before. The
//! agent has at most one batch of statuses and one of events in transit, and each is acknowledged
//! by its sequence number (7 below) when it is stored. A *notice* describes the node and managers.
//!
//! ```text
//! agent  -> leader   Register(description, key for secrets)
//! leader -> agent    Started(heartbeat period), Node(notice), Assignments(complete)
//! agent  -> leader   Heartbeat                            leader -> agent   Heartbeat
//! leader -> agent    Assignments(incremental: start web.1)
//! agent  -> leader   Statuses(7: web.1 is running)        leader -> agent   Ack(7)
//! agent  -> leader   Disconnect, when its daemon stops
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proto::dispatcher::{self as wire, agent_message::Message as FromAgent, manager_message};
use proto::rpc::Streaming;
use seal::SealKey;
use store::State;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use types::id::RandomSource;
use types::{NetworkId, NodeId, NodeRole, Task, TaskId};

use crate::assignments::Assignments;
use crate::content::SentContents;
use crate::description::checked_description;
use crate::description_writer::DescriptionWriter;
use crate::endpoints::{self, DirtyEndpoints, SentEndpoints};
use crate::failure_detector::PEERS_MAX;
use crate::fetch::Fetches;
use crate::leadership::Leadership;
use crate::liveness::SessionNumber;
use crate::loads::MeasuredTasks;
use crate::local_containers::{attach_and_respond, remove_unlisted_tasks};
use crate::mailbox::{Dirty, Mailbox};
use crate::network_check::{self, Checks, Step};
use crate::node_events::{PendingEvents, events_stored};
use crate::node_notice::SentNotice;
use crate::outgoing::{EncodedChange, Outgoing};
use crate::reports;
use crate::route_keys::SentRouteKeys;
use crate::stops::{self, Confirmations, HeldStops};
use crate::traces;
use crate::writer::{Written, write_failure_status};

/// The connection to one agent, with a record of everything that was sent to it.
pub(crate) struct Session {
    leadership: Arc<Leadership>,
    node: NodeId,
    number: SessionNumber,
    mailbox: Arc<Mailbox>,
    outgoing: mpsc::Sender<Result<Outgoing, Status>>,
    assignments: Assignments,
    endpoints: SentEndpoints,
    contents: SentContents,
    network_checks: Checks,
    /// Stops of this node's tasks, held back until other nodes no longer send clients to them.
    stops: HeldStops,
    /// Stops that wait until this node confirms that it has applied its endpoint table.
    confirmations: Confirmations,
    sent_notice: SentNotice,
    route_keys: SentRouteKeys,
    measured_tasks: MeasuredTasks,
    /// The sequence number of the statuses that are being stored, and the result of the write.
    statuses: Option<(u64, Written)>,
    /// Holds at most one job, which connects the node's local containers to networks of the swarm.
    attaching: JoinSet<()>,
    events: Option<PendingEvents>,
    /// Number of reports about tasks of other nodes.
    foreign_reports: u64,
    descriptions: DescriptionWriter,
    /// The end of [`SentEndpoints::pause`].
    next_endpoints_at: Instant,
}

/// Reason for the end of a session.
#[derive(derive_more::From)]
enum End {
    /// The daemon of the node stops; with `leaving`, the node also leaves the swarm.
    Disconnected { leaving: bool },
    /// The stream has ended without a `Disconnect` message.
    ConnectionLost,
    /// The dispatcher ended the session.
    #[from]
    Closed(Status),
}

impl Session {
    pub(crate) fn new(
        leadership: Arc<Leadership>,
        node: NodeId,
        number: SessionNumber,
        mailbox: Arc<Mailbox>,
        outgoing: mpsc::Sender<Result<Outgoing, Status>>,
        seal_key: Option<SealKey>,
        role: NodeRole,
    ) -> Self {
        let sent_notice = SentNotice::new(&leadership.store.state(), node, role);
        let assignments = Assignments::new(node);
        let fetches = Fetches::new(leadership.secret_drivers.clone(), mailbox.clone());
        Self {
            leadership,
            node,
            number,
            mailbox,
            outgoing,
            assignments,
            endpoints: SentEndpoints::default(),
            contents: SentContents::new(node, seal_key, fetches),
            network_checks: Checks::default(),
            stops: HeldStops::default(),
            confirmations: Confirmations::default(),
            sent_notice,
            measured_tasks: MeasuredTasks::default(),
            route_keys: SentRouteKeys::default(),
            statuses: None,
            attaching: JoinSet::new(),
            events: None,
            foreign_reports: 0,
            next_endpoints_at: Instant::now(),
            descriptions: DescriptionWriter::new(),
        }
    }

    /// Runs until the session ends, and records the reason.
    pub(crate) async fn run(mut self, mut incoming: Streaming<wire::AgentMessage>) {
        let mailbox = self.mailbox.clone();
        let end = tokio::select! {
            biased;
            status = mailbox.ended() => End::Closed(status),
            end = background::caught(self.serve(&mut incoming)) => {
                end.unwrap_or_else(|| End::Closed(Status::internal("the session panicked")))
            }
        };
        let now = Instant::now();
        let limits = self.leadership.limits();
        let may_return = !matches!(end, End::Disconnected { leaving: true });
        match end {
            End::Disconnected { leaving } => {
                tracing::info!(node = %self.node, leaving, "node disconnected gracefully");
                if leaving {
                    // Removes the tasks of its local containers. If that fails, they are removed
                    // with the node.
                    drop(remove_unlisted_tasks(&self.leadership, self.node, &[]).await);
                    self.leadership.liveness().left(self.node, self.number, now);
                } else {
                    self.leadership.liveness().daemon_stopped(self.node, self.number, now, limits);
                }
            }
            End::ConnectionLost => {
                tracing::info!(node = %self.node, "connection to node lost");
                self.leadership.liveness().connection_lost(self.node, self.number, now, limits);
            }
            End::Closed(status) => {
                tracing::info!(node = %self.node, reason = status.message(), "session ended");
                self.leadership.liveness().connection_lost(self.node, self.number, now, limits);
                // If the queue is full, the agent gets no reason and only sees the stream end.
                drop(self.outgoing.try_send(Err(status)));
            }
        }
        // Its load balancer keeps the last table, so stops of tasks briefly wait for its return.
        if may_return && self.leadership.liveness().session(self.node).is_none() {
            self.leadership.absences.begin(self.node, now);
        }
        self.leadership.failure_detector.lock().forget(self.node, self.number);
        // Unsubscribes from the changes of all networks.
        self.leadership.audiences.lock().set(self.number, &self.mailbox, BTreeSet::new());
        self.leadership.expiry_changed.notify_one();
        // A registration after a reboot waits for this.
        self.mailbox.end(Status::unavailable("the session has ended"));
    }

    async fn serve(&mut self, incoming: &mut Streaming<wire::AgentMessage>) -> End {
        if let Err(end) = self.start().await {
            return end;
        }
        let mailbox = self.mailbox.clone();
        loop {
            let result = tokio::select! {
                biased; // Heartbeats come first.
                message = incoming.message() => match message {
                    Ok(Some(message)) => self.handle_message(message).await,
                    Ok(None) | Err(_) => Err(End::ConnectionLost),
                },
                released = self.stops.released() => {
                    self.send_changes(Dirty { released, ..Dirty::default() }).await
                }
                Some(ended) = self.attaching.join_next() => {
                    background::joined(ended);
                    Ok(())
                }
                () = self.descriptions.due() => {
                    self.descriptions.write_waiting(&self.leadership, self.node).await;
                    Ok(())
                }
                () = self.network_checks.due() => self.continue_check().await,
                done = statuses_stored(&mut self.statuses) => self.acknowledge_statuses(done).await,
                done = events_stored(&mut self.events) => self.acknowledge_events(done).await,
                dirty = mailbox.next(self.next_endpoints_at) => self.send_changes(dirty).await,
            };
            if let Err(end) = result {
                return end;
            }
        }
    }

    async fn start(&mut self) -> Result<(), End> {
        let state = self.leadership.store.state();
        let started = wire::SessionStarted {
            session_id: session_id(&mut self.leadership.system.random()),
            heartbeat_period: nanos(self.leadership.limits().heartbeat_period),
            // Zero if the cluster was never recovered from a backup or a loss of quorum.
            recovered_at: state.cluster().map_or(0, |cluster| cluster.access.recovered_at.0),
        };
        drop(state);
        self.send(manager_message::Message::Started(started)).await?;
        self.send_changes(Dirty { needs_everything: true, ..Dirty::default() }).await
    }

    /// Performs the next step of a check that a user has requested (see [`network_check`]).
    async fn continue_check(&mut self) -> Result<(), End> {
        // Records that only wait for the end of a pause are not stale.
        self.send_changes(self.mailbox.take()).await?;
        let state = self.leadership.store.state();
        let mut next = self.network_checks.evaluate(&self.endpoints, &state, self.node);
        if let Step::SendStale(stale) = next {
            let texts = stale.descriptions();
            tracing::error!(node = %self.node, ?texts, "node missed network updates, resending");
            let mut dirty = Dirty::default();
            stale.mark(&mut dirty.endpoints);
            self.send_changes(dirty).await?;
            next = self.network_checks.start_check(stale, &self.endpoints);
        }
        let Step::SendCheck { id, with_host, planned_wireguard_port } = next else { return Ok(()) };
        let host_order =
            with_host.then(|| network_check::host_check_order(&state, planned_wireguard_port));
        let order = wire::CheckNetworks { id, host: host_order.as_ref().map(Into::into) };
        self.send(manager_message::Message::CheckNetworks(order)).await
    }

    async fn handle_check_response(&mut self, response: wire::NetworksChecked) -> Result<(), End> {
        let must_resend = self.network_checks.on_response(response, self.leadership.system.now());
        if !must_resend {
            return Ok(());
        }
        tracing::error!(node = %self.node, "node network records do not match, resending all records");
        self.send_changes(Dirty { needs_everything: true, ..Dirty::default() }).await
    }

    /// Sends everything that has changed. Reads the current state, so one message includes all
    /// changes so far.
    async fn send_changes(&mut self, dirty: Dirty) -> Result<(), End> {
        if dirty.needs_probe {
            self.send(manager_message::Message::Probe(wire::HeartbeatProbe {})).await?;
        }
        if dirty.needs_presence {
            self.send(manager_message::Message::ConfirmPresence(wire::ConfirmPresence {})).await?;
        }
        for (node, image_digest) in dirty.image_readers {
            let permission = wire::ImagePermission { node_id: node.to_string(), image_digest };
            self.send(manager_message::Message::ImagePermission(permission)).await?;
        }
        for permission in dirty.permissions {
            self.send(manager_message::Message::ContainerPermission(permission)).await?;
        }
        if dirty.needs_check {
            self.network_checks.add_callers(self.mailbox.take_checks());
        }
        let state = self.leadership.store.state();
        let copy_plan = self.leadership.copy_plan();
        if dirty.needs_notice || dirty.needs_everything {
            let copies = copy_plan.copies_of(self.node);
            if let Some(notice) = self.sent_notice.update(&state, self.node, copies) {
                self.send(manager_message::Message::Node(notice)).await?;
            }
            for keys in self.route_keys.update(&state, self.node, self.contents.seal_key()) {
                self.send(manager_message::Message::RouteKeys(keys)).await?;
            }
        }
        let endpoint_changes = if dirty.needs_everything {
            self.complete_endpoints(&state)
        } else {
            self.changed_endpoints(&state, dirty.endpoints)
        };
        if !endpoint_changes.is_empty() {
            self.next_endpoints_at = Instant::now() + self.endpoints.pause();
        }
        let assignments = if dirty.needs_everything {
            let contents = self.contents.all_changes(&state);
            // This node has a session again, so stops no longer wait for it.
            self.leadership.absences.end(self.node);
            let held = self.hold_recent_stops(&state);
            Some(self.assignments.complete_set(&state, held, contents))
        } else {
            let tasks = self.hold_stops(&state, &dirty.tasks, dirty.released);
            let contents = self.contents.changes_for(&state, &tasks);
            let changes = self.assignments.changes_for(&state, &tasks, contents);
            let has_changes = !changes.is_empty() || !endpoint_changes.is_empty();
            has_changes.then(|| self.assignments.incremental_set(&state, changes))
        };
        if let Some(mut set) = assignments {
            set.traces = traces::record(&set, &state, self.leadership.system.now());
            let message = manager_message::Message::Assignments(set);
            self.send(Outgoing { message, endpoint_changes }).await?;
        }
        let only_changed = (!dirty.needs_everything).then_some(&dirty.tasks);
        if let Some(request) = self.measured_tasks.update(&state, self.node, only_changed) {
            self.send(manager_message::Message::Measure(request)).await?;
        }
        self.confirmations.add(dirty.holds, Instant::now());
        self.request_due_confirmation().await
    }

    /// Holds back the stops among the `dirty` tasks until other nodes have removed their endpoints.
    /// Returns the tasks to send now: the other dirty ones, and the `released` ones.
    fn hold_stops(
        &mut self,
        state: &State,
        dirty: &BTreeSet<TaskId>,
        released: BTreeSet<TaskId>,
    ) -> BTreeSet<TaskId> {
        let mut tasks = released;
        let mut stopping = Vec::new();
        for id in dirty {
            match self.assignments.sent(*id).zip(state.task(*id)) {
                Some((sent, current)) if stops::must_wait(sent, current) => {
                    stopping.push(current.as_ref())
                }
                Some(_) | None => {
                    tasks.insert(*id);
                }
            }
        }
        if !stopping.is_empty() {
            let absences = self.leadership.absences.clone();
            self.stops.hold(stopping, &self.leadership.audiences.lock(), absences);
        }
        tasks
    }

    /// A complete set must not reveal recent stops that still wait for nodes that have just lost
    /// their session. Holds them back, and returns their tasks as they were before the stop.
    fn hold_recent_stops(&mut self, state: &State) -> Vec<Task> {
        let absences = self.leadership.absences.clone();
        let now = self.leadership.system.now();
        let tasks = state.tasks_on_node(self.node).filter(|task| !task.is_local());
        let held: Vec<Task> =
            tasks.filter_map(|task| stops::before_recent_stop(task, &absences, now)).collect();
        self.stops.hold(held.iter().collect(), &self.leadership.audiences.lock(), absences);
        held
    }

    async fn request_due_confirmation(&mut self) -> Result<(), End> {
        if !self.confirmations.begin_request_if_due(Instant::now()) {
            return Ok(());
        }
        let request = wire::ConfirmEndpoints {};
        self.send(manager_message::Message::ConfirmEndpoints(request)).await
    }

    /// Subscribes to the changes of the networks that the node is on in `state`, and returns them.
    /// The caller must read the state again: earlier commits on a new network have set no marks.
    fn subscribe_to_networks(&self, state: &State) -> BTreeSet<NetworkId> {
        let networks = endpoints::networks_of_node(state, self.node);
        self.leadership.audiences.lock().set(self.number, &self.mailbox, networks.clone());
        networks
    }

    fn complete_endpoints(&mut self, state: &State) -> Vec<EncodedChange> {
        let networks = self.subscribe_to_networks(state);
        let latest_state = self.leadership.store.state();
        let cache = &mut self.leadership.endpoint_records.lock();
        self.endpoints.complete(&latest_state, self.node, &networks, cache)
    }

    fn changed_endpoints(&mut self, state: &State, dirty: DirtyEndpoints) -> Vec<EncodedChange> {
        if dirty.has_joined_or_left {
            let networks = self.subscribe_to_networks(state);
            let latest_state = self.leadership.store.state();
            let cache = &mut self.leadership.endpoint_records.lock();
            return self.endpoints.incremental(&latest_state, self.node, &networks, dirty, cache);
        }
        let networks = self.endpoints.own_networks().clone();
        let cache = &mut self.leadership.endpoint_records.lock();
        self.endpoints.incremental(state, self.node, &networks, dirty, cache)
    }

    async fn handle_message(&mut self, message: wire::AgentMessage) -> Result<(), End> {
        match message.message {
            Some(FromAgent::Heartbeat(wire::Heartbeat {})) => self.heartbeat().await,
            Some(FromAgent::Statuses(batch)) => self.store_statuses(batch).await,
            Some(FromAgent::Description(description)) => self.update_description(description).await,
            Some(FromAgent::DeadPeers(report)) => self.record_dead_peers(&report),
            Some(FromAgent::Disconnect(wire::Disconnect { leaving })) => {
                // The node may stay away for long, and its tasks wait for the volumes that it has.
                self.descriptions.write_waiting(&self.leadership, self.node).await;
                Err(End::Disconnected { leaving })
            }
            Some(FromAgent::NetworksChecked(response)) => {
                self.handle_check_response(response).await
            }
            Some(FromAgent::ImageRequest(request)) => {
                let seal_key = self.contents.seal_key();
                match self.leadership.answer_image_request(self.node, &request, seal_key) {
                    Some(source) => self.send(manager_message::Message::ImageSource(source)).await,
                    // The request needs no response, or its task is no longer on this node.
                    None => Ok(()),
                }
            }
            Some(FromAgent::Events(batch)) => {
                if self.events.is_some() {
                    let message = "received events before the previous ones were acknowledged";
                    return Err(Status::invalid_argument(message).into());
                }
                self.events = Some(self.leadership.record_events(self.node, batch).await);
                Ok(())
            }
            Some(FromAgent::ConnectedContainers(containers)) => {
                let leadership = self.leadership.clone();
                let outgoing = self.outgoing.clone();
                // Replacing the set cancels the response to the previous message.
                self.attaching = JoinSet::new();
                let mailbox = self.mailbox.clone();
                let responding =
                    attach_and_respond(leadership, self.node, containers, outgoing, mailbox);
                self.attaching.spawn(responding);
                Ok(())
            }
            Some(FromAgent::EndpointsApplied(wire::EndpointsApplied {})) => {
                self.confirmations.confirm();
                self.request_due_confirmation().await
            }
            Some(FromAgent::Load(report)) => {
                self.record_load(&report);
                Ok(())
            }
            Some(FromAgent::Requests(reports)) => {
                let state = self.leadership.store.state();
                self.leadership.loads.add_requests(&state, self.node, reports);
                Ok(())
            }
            Some(FromAgent::FailingRoutes(routes)) => {
                let state = self.leadership.store.state();
                self.leadership.failing_routes.record(&state, self.node, routes);
                Ok(())
            }
            Some(FromAgent::PresenceConfirmed(_)) => {
                self.mailbox.record_presence();
                Ok(())
            }
            Some(FromAgent::Register(_) | FromAgent::Copy(_)) => {
                Err(Status::invalid_argument("the session is already registered").into())
            }
            // A message of a newer daemon.
            None => Ok(()),
        }
    }

    fn record_load(&self, report: &wire::LoadReport) {
        let Leadership { loads, system, store, .. } = &*self.leadership;
        loads.record_task_loads(report, &self.measured_tasks, system.now());
        if let Some(memory) = &report.memory {
            loads.record_memory(&store.state(), self.node, memory);
        }
    }

    async fn heartbeat(&mut self) -> Result<(), End> {
        let limits = self.leadership.limits();
        let is_current =
            self.leadership.liveness().heartbeat(self.node, self.number, Instant::now(), limits);
        if !is_current {
            return Err(Status::invalid_argument("session invalid").into());
        }
        self.leadership.failure_detector.lock().responded(self.node);
        let ack = wire::HeartbeatAck { heartbeat_period: nanos(limits.heartbeat_period) };
        self.send(manager_message::Message::Heartbeat(ack)).await
    }

    /// Records the dead peers that the node reports. Unknown nodes are ignored during evaluation.
    fn record_dead_peers(&self, report: &wire::DeadPeers) -> Result<(), End> {
        if report.node_ids.len() > PEERS_MAX {
            return Err(Status::invalid_argument("too many dead peers in one report").into());
        }
        let parsed: Result<BTreeSet<NodeId>, _> =
            report.node_ids.iter().map(|id| id.parse::<NodeId>()).collect();
        let ids = parsed.map_err(|error| {
            Status::invalid_argument(format!("invalid ID of a dead peer: {error}"))
        })?;
        self.leadership.failure_detector.lock().report(self.node, self.number, ids);
        self.leadership.expiry_changed.notify_one();
        Ok(())
    }

    async fn store_statuses(&mut self, batch: wire::StatusBatch) -> Result<(), End> {
        if self.statuses.is_some() {
            let message = "received a batch before the previous one was acknowledged";
            return Err(Status::invalid_argument(message).into());
        }
        let reports::Checked { actions, foreign } =
            reports::check(&self.leadership.store.state(), self.node, batch.reports)?;
        self.count_foreign(foreign);
        if actions.is_empty() {
            return self.acknowledge_statuses(Ok(batch.sequence)).await;
        }
        self.statuses = Some((batch.sequence, self.leadership.writer.write(actions).await));
        Ok(())
    }

    /// A node that reports on other nodes' tasks is faulty or malicious. This is logged each time
    /// their number doubles.
    fn count_foreign(&mut self, foreign: u64) {
        let previous_count = self.foreign_reports;
        self.foreign_reports += foreign;
        if previous_count.checked_ilog2() != self.foreign_reports.checked_ilog2() {
            tracing::warn!(
                node = %self.node,
                dropped = self.foreign_reports,
                "dropped status reports for tasks of other nodes"
            );
        }
    }

    async fn acknowledge_statuses(&mut self, stored: Result<u64, Status>) -> Result<(), End> {
        let sequence = stored?;
        self.send(manager_message::Message::Ack(wire::StatusAck { sequence })).await
    }

    async fn acknowledge_events(&mut self, stored: Result<u64, Status>) -> Result<(), End> {
        let ack = wire::NodeEventsAck { sequence: stored? };
        self.send(manager_message::Message::EventsAck(ack)).await
    }

    async fn update_description(
        &mut self,
        description: proto::objects::NodeDescription,
    ) -> Result<(), End> {
        let description = checked_description(description)?;
        self.descriptions.receive(&self.leadership, self.node, description).await;
        Ok(())
    }

    /// Sends a message. Blocks while the agent does not read; no heartbeat is handled then, so a
    /// node with a stuck connection expires.
    async fn send(&self, message: impl Into<Outgoing>) -> Result<(), End> {
        let message = message.into();
        self.outgoing.send(Ok(message)).await.map_err(|_| End::ConnectionLost)
    }
}

/// Waits until the batch is stored, forever if there is none. Cancel safe.
async fn statuses_stored(batch: &mut Option<(u64, Written)>) -> Result<u64, Status> {
    let Some((sequence, written)) = batch else { return std::future::pending().await };
    let result = written.await;
    let sequence = *sequence;
    *batch = None;
    let result = result.map_err(|_| Status::unavailable("the manager lost leadership"))?;
    result.map(|()| sequence).map_err(write_failure_status)
}

/// A session ID for comparing the logs of both sides.
fn session_id(random: &mut dyn RandomSource) -> String {
    format!("{:032x}", u128::from_be_bytes(random.bytes()))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
