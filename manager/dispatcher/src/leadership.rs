//! State of the dispatcher during one term as leader. To *mark* something is to note in a session's
//! mailbox that it has changed, so that the session reads it again and sends it to its node.

use std::sync::Arc;
use std::time::Duration;

use event_log::{EventLog, EventWriter};
use parking_lot::{Mutex, MutexGuard};
use store::{Action, Commit, Object, Propose, State, Store};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use types::cluster::ClusterSpec;
use types::node::{NodeState, NodeStatus};
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, System, Task};
use volumes::Volumes;

use crate::absences::Absences;
use crate::audiences::Audiences;
use crate::copies::Copies;
use crate::copy_plan::CopyPlan;
use crate::endpoints::{self, DirtyRecord, Recipients, SharedRecords};
use crate::failing_routes::FailingRoutes;
use crate::failure_detector::{FailureDetector, NodeLookup};
use crate::image_sources::ImageSources;
use crate::liveness::{Doubt, Limits, Liveness, Loss};
use crate::loads::Loads;
use crate::mailbox::Mailbox;
use crate::writer::Writer;
use crate::{Answers, Options, SecretDrivers, assignments, route_keys};

/// Status of a node whose daemon has no session, while its machine answers gossip.
const DAEMON_LOST: &str =
    "no connection to swarmd, but the machine answers: its tasks keep running";

/// Status of a node whose machine does not answer, until its grace period ends.
const CONTACT_LOST: &str = "the machine does not answer: replacements of its tasks start";

/// Statuses of nodes whose grace period is extended.
const MOST_NODES_LOST: &str =
    "most nodes do not answer, so the leader may be cut off: their tasks are kept for now";
const MAY_BE_BOOTING: &str =
    "no answer since the leader's machine started: its tasks wait in case it is still booting";
pub(crate) const DOUBTS: [&str; 2] = [MOST_NODES_LOST, MAY_BE_BOOTING];

/// Everything that ends when this manager loses leadership.
pub(crate) struct Leadership {
    pub(crate) store: Store,
    pub(crate) writer: Writer,
    /// Proposes changes that the store can refuse. They bypass the writer, where a refusal would
    /// also fail the other changes of the same transaction.
    pub(crate) proposer: Arc<dyn Propose>,
    /// The stored events of nodes, to which `event_writer` adds.
    pub(crate) events: EventLog,
    pub(crate) event_writer: EventWriter,
    pub(crate) secret_drivers: Arc<SecretDrivers>,
    pub(crate) system: System,
    pub(crate) loads: Loads,
    pub(crate) copies: Copies,
    pub(crate) failing_routes: FailingRoutes,
    /// Nodes that have just lost their session.
    pub(crate) absences: Arc<Absences>,
    /// A callback that returns whether the machine of a node answers gossip.
    answers_gossip: Answers,
    own_node: NodeId,
    pub(crate) sessions: TaskTracker,
    /// Notified when a node may expire earlier, or the reports of dead peers have changed.
    pub(crate) expiry_changed: Notify,
    /// Canceled when this manager loses leadership; all sessions end with it.
    pub(crate) ended: CancellationToken,
    liveness: Mutex<Liveness<Arc<Mailbox>>>,
    /// Locks `liveness` through [`LeaderView`], so it is never locked while `liveness` is locked.
    pub(crate) failure_detector: Mutex<FailureDetector>,
    pub(crate) image_sources: Mutex<ImageSources>,
    /// Which nodes keep copies of the images that no registry has.
    copy_plan: Mutex<Arc<CopyPlan>>,
    /// The sessions on each network.
    pub(crate) audiences: Mutex<Audiences>,
    pub(crate) endpoint_records: Mutex<SharedRecords>,
}

impl Leadership {
    pub(crate) fn new(options: &Options, writer: Writer, event_writer: EventWriter) -> Self {
        Self {
            store: options.store.clone(),
            writer,
            proposer: options.proposer.clone(),
            events: options.events.clone(),
            event_writer,
            secret_drivers: options.secret_drivers.clone(),
            system: options.system.clone(),
            loads: Loads::default(),
            copies: Copies::default(),
            failing_routes: FailingRoutes::default(),
            absences: Arc::new(Absences::new(options.store.clone(), options.answers.clone())),
            answers_gossip: options.answers.clone(),
            own_node: options.own_node,
            sessions: TaskTracker::new(),
            expiry_changed: Notify::new(),
            ended: CancellationToken::new(),
            liveness: Mutex::new(Liveness::new()),
            failure_detector: Mutex::default(),
            image_sources: Mutex::default(),
            copy_plan: Mutex::default(),
            audiences: Mutex::default(),
            endpoint_records: Mutex::default(),
        }
    }

    pub(crate) fn liveness(&self) -> MutexGuard<'_, Liveness<Arc<Mailbox>>> {
        self.liveness.lock()
    }

    pub(crate) fn copy_plan(&self) -> Arc<CopyPlan> {
        Arc::clone(&self.copy_plan.lock())
    }

    pub(crate) fn set_copy_plan(&self, plan: Arc<CopyPlan>) {
        *self.copy_plan.lock() = plan;
    }

    pub(crate) fn limits(&self) -> Limits {
        let state = self.store.state();
        let default = ClusterSpec::default();
        let spec = state.cluster().map_or(&default, |cluster| &cluster.spec);
        Limits {
            heartbeat_period: spec.heartbeat_period,
            disconnect_grace: spec.disconnect_grace,
            // After the grace period the node is down, which replaces its tasks anyway.
            replace_after: spec.replace_after.filter(|time| *time < spec.disconnect_grace),
        }
    }

    /// Expects the nodes of the previous leader to register, and returns the actions that store the
    /// ready ones as unknown until then.
    pub(crate) fn inherit_nodes(&self, state: &State, now: Instant) -> Vec<Action> {
        let limits = self.limits();
        let mut actions = vec![];
        for node in state.nodes() {
            match node.status.state {
                NodeState::Down => continue,
                NodeState::Unknown | NodeState::Disconnected => {}
                NodeState::Ready => {
                    let message = "node moved to \"unknown\" state due to leadership change";
                    actions.push(state_action(node, NodeState::Unknown, message));
                }
            }
            self.absences.begin(node.id, now);
            self.liveness().await_registration(node.id, now, limits);
        }
        actions
    }

    /// Marks the changes of a commit, ends the sessions of removed nodes, and awaits new nodes.
    pub(crate) fn handle_commit(&self, commit: &Commit, now: Instant) {
        if commit.changes.iter().any(|change| route_keys::may_affect_keys(change, &commit.state)) {
            commit.state.proxy_nodes().for_each(|node| self.mark_notice_and_keys(node.id));
        }
        if commit
            .changes
            .iter()
            .any(|change| crate::node_notice::may_affect_backups(change, &commit.state))
        {
            self.mark_all_notices();
        }
        for node in crate::volume_owners::affected_nodes(&commit.changes, &commit.state) {
            self.mark_notice_and_keys(node);
        }
        for change in &commit.changes {
            for record in endpoints::dirty_records(change, &commit.state) {
                self.mark_endpoints(&record);
            }
            match (&change.old, &change.new) {
                (Some(Object::Task(old)), Some(Object::Task(new))) => {
                    if assignments::may_affect_node(old, new) {
                        self.mark_task(old);
                        self.mark_task(new);
                    }
                }
                (Some(Object::Task(task)), None) | (None, Some(Object::Task(task))) => {
                    self.mark_task(task);
                }
                (Some(Object::Node(old)), Some(Object::Node(new))) => self.mark_node(old, new),
                (Some(Object::Node(node)), None) => self.handle_removed_node(node),
                (None, Some(Object::Node(node))) => self.handle_new_node(node, now),
                (Some(Object::Cluster(old)), Some(Object::Cluster(new))) => {
                    self.mark_moves(&old.volume_moves, &new.volume_moves);
                    let has_other_roots = old.root_ca.bundle_pem() != new.root_ca.bundle_pem();
                    if has_other_roots || old.spec != new.spec {
                        self.mark_all_notices();
                    }
                }
                // Autoscaling was switched on or off, so nodes start or stop measuring the tasks of
                // the service.
                (Some(Object::Service(old)), Some(Object::Service(new)))
                    if old.scaling.is_some() != new.scaling.is_some() =>
                {
                    commit.state.tasks_of_service(new.id).for_each(|task| self.mark_task(task));
                }
                // Other changes affect at most endpoint tables and route keys, marked above.
                (_, _) => {}
            }
        }
    }

    /// Lets all sessions read the complete state, and ends those of removed nodes.
    pub(crate) fn resync(&self, state: &State) {
        let gone: Vec<NodeId> = {
            let liveness = self.liveness();
            for mailbox in liveness.sessions() {
                mailbox.mark(|dirty| dirty.needs_everything = true);
            }
            liveness.nodes().filter(|id| state.node(*id).is_none()).collect()
        };
        for node in gone {
            self.end_session_of(node);
        }
    }

    /// Extends the expiry times if a timer is a whole heartbeat period `late`. This manager was
    /// then suspended, and would consider all nodes down although their heartbeats are unread.
    pub(crate) fn extend_after_suspension(&self, late: Duration) {
        if late >= self.limits().heartbeat_period {
            tracing::warn!(?late, "manager was suspended, extending heartbeat deadlines");
            self.liveness().postpone(late);
        }
    }

    /// Ends the sessions of nodes whose heartbeats are overdue. Returns the actions that store them
    /// as unreachable, as down, or as disconnected if only their daemon has failed.
    pub(crate) fn expire(&self, state: &State, now: Instant) -> Vec<Action> {
        let limits = self.limits();
        // Gossip does not probe its own machine, which works as long as this code runs.
        let answers =
            |node| if node == self.own_node { Some(true) } else { (self.answers_gossip)(node) };
        let may_be_booting = |id| {
            // After a recovery, the user expects the missing machines to be gone.
            state.node(id).is_some_and(|node| self.gossips_with(state, node))
                && Volumes::new(state).silent_since_recovery().all(|node| node.id != id)
        };
        self.liveness().extend_in_doubt(now, limits, answers, may_be_booting);
        let expired_nodes = self.liveness().expire(now, limits, answers);
        let mut actions = vec![];
        for expired in expired_nodes {
            let (new_state, message) = match expired.loss {
                Loss::Contact => (NodeState::Unknown, CONTACT_LOST),
                Loss::Daemon => (NodeState::Disconnected, DAEMON_LOST),
                Loss::Doubted(Doubt::OwnLink) => (NodeState::Unknown, MOST_NODES_LOST),
                Loss::Doubted(Doubt::ColdStart) => (NodeState::Unknown, MAY_BE_BOOTING),
                Loss::Machine => (NodeState::Down, expired.reason.message()),
            };
            if let Some(session) = expired.session {
                session.end(Status::unavailable(message));
            }
            match state.node(expired.node) {
                Some(node) if expired.loss == Loss::Contact => {
                    tracing::warn!(node = %node.id, "node is unreachable");
                    let unknown = status_of(node, new_state, message);
                    let status = NodeStatus { is_unreachable: true, ..unknown };
                    actions.push(Action::NodeStatus { node: node.id, status, description: None });
                }
                Some(node) if matches!(expired.loss, Loss::Doubted(_)) => {
                    let status = NodeStatus {
                        is_unreachable: node.status.is_unreachable,
                        is_awaited: expired.loss == Loss::Doubted(Doubt::ColdStart),
                        ..status_of(node, new_state, message)
                    };
                    if status != node.status {
                        tracing::warn!(node = %node.id, reason = message, "grace period extended");
                        actions.push(Action::NodeStatus {
                            node: node.id,
                            status,
                            description: None,
                        });
                    }
                }
                Some(node) if node.status.state != new_state => {
                    if !expired.is_repeated {
                        tracing::warn!(node = %node.id, reason = message, "node is {new_state}");
                    }
                    actions.push(state_action(node, new_state, message));
                }
                // The store already has the new state. A disconnected node is still checked,
                // because its machine may fail later; other nodes need no further checks.
                Some(_) if expired.loss == Loss::Daemon => {}
                Some(_) | None => self.liveness().stop_reporting(expired.node),
            }
        }
        actions
    }

    /// Evaluates which gossip peers the nodes report as dead: requests a heartbeat from those, and
    /// expires the ones that are down after the grace period. Returns when to evaluate again.
    pub(crate) fn evaluate_dead_peers(&self, state: &State, now: Instant) -> Option<Instant> {
        let nodes = LeaderView { leadership: self, state };
        let detection = self.failure_detector.lock().evaluate(now, &nodes);
        let limits = self.limits();
        let mut liveness = self.liveness();
        for node in &detection.to_probe {
            if let Some(mailbox) = liveness.session(*node) {
                mailbox.mark(|dirty| dirty.needs_probe = true);
            }
        }
        for node in &detection.down {
            liveness.unreachable(*node, limits);
        }
        detection.again_at
    }

    /// Whether a connected node answers the gossip of this manager. `None` if they do not gossip,
    /// and for a node without a session.
    pub(crate) fn reaches(&self, state: &State, node: &Node) -> Option<bool> {
        let can_judge =
            self.gossips_with(state, node) && self.liveness().session(node.id).is_some();
        can_judge.then(|| (self.answers_gossip)(node.id) == Some(true))
    }

    /// Whether this manager and another node both run a datapath process, as their WireGuard keys
    /// show.
    fn gossips_with(&self, state: &State, node: &Node) -> bool {
        let has_gossip = |node: &Node| {
            let description = node.description.as_ref();
            description.is_some_and(|description| !description.network.wireguard_keys.is_empty())
        };
        node.id != self.own_node
            && has_gossip(node)
            && state.node(self.own_node).is_some_and(|own| has_gossip(own))
    }

    fn mark_endpoints(&self, record: &DirtyRecord) {
        let mark = |mailbox: &Arc<Mailbox>| mailbox.mark(|dirty| record.mark(&mut dirty.endpoints));
        match &record.recipients {
            Recipients::Node(node) => self.liveness().session(*node).into_iter().for_each(mark),
            Recipients::All => self.liveness().sessions().for_each(mark),
            Recipients::OnNetworks(networks) => {
                let audiences = self.audiences.lock();
                networks.iter().flat_map(|network| audiences.of(*network)).for_each(mark);
            }
        }
    }

    fn mark_task(&self, task: &Task) {
        let Some(node) = task.node_id else { return };
        if let Some(mailbox) = self.liveness().session(node) {
            mailbox.mark(|dirty| {
                dirty.tasks.insert(task.id);
            });
        }
    }

    /// Every notice lists the managers. Other changes of a node only concern its own notice.
    fn mark_node(&self, old: &Node, new: &Node) {
        if old.manager_addresses() != new.manager_addresses()
            || old.manager_status != new.manager_status
        {
            self.mark_all_notices();
        } else {
            self.mark_notice_and_keys(new.id);
        }
    }

    /// Marks the notice that a node receives about itself and the managers, and its route keys.
    fn mark_notice_and_keys(&self, node: NodeId) {
        if let Some(mailbox) = self.liveness().session(node) {
            mailbox.mark(|dirty| dirty.needs_notice = true);
        }
    }

    /// Notifies the nodes that must still confirm a volume move (`pending`), or have just done so,
    /// and those whose trash has its files.
    fn mark_moves(&self, old: &[VolumeMove], new: &[VolumeMove]) {
        for moving in old.iter().chain(new) {
            let sender = moving.sender().filter(|_| moving.phase == MovePhase::Copying);
            for node in moving.pending.iter().copied().chain(sender) {
                self.mark_notice_and_keys(node);
            }
        }
    }

    fn mark_all_notices(&self) {
        for mailbox in self.liveness().sessions() {
            mailbox.mark(|dirty| dirty.needs_notice = true);
        }
    }

    /// Starts the time limit in which a new node must register, and announces a new manager.
    fn handle_new_node(&self, node: &Node, now: Instant) {
        if node.status.state == NodeState::Unknown {
            let limits = self.limits();
            self.liveness().await_registration(node.id, now, limits);
            self.expiry_changed.notify_one();
        }
        if node.manager_status.is_some() {
            self.mark_all_notices();
        }
    }

    fn handle_removed_node(&self, node: &Node) {
        self.end_session_of(node.id);
        if node.manager_status.is_some() {
            self.mark_all_notices();
        }
    }

    fn end_session_of(&self, node: NodeId) {
        self.absences.end(node);
        if let Some(session) = self.liveness().remove(node) {
            session.end(not_registered(node));
        }
    }
}

/// Information about nodes from the store and the sessions.
struct LeaderView<'a> {
    leadership: &'a Leadership,
    state: &'a State,
}

impl NodeLookup for LeaderView<'_> {
    fn is_up(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.status.state != NodeState::Down)
    }

    fn has_session(&self, node: NodeId) -> bool {
        self.leadership.liveness().session(node).is_some()
    }

    fn is_peer(&self, node: NodeId, reporter: NodeId) -> bool {
        let mailbox = self.leadership.liveness().session(reporter).cloned();
        mailbox.is_some_and(|mailbox| {
            endpoints::is_peer(self.state, node, reporter, &mailbox.own_networks())
        })
    }
}

/// The error for a node that does not exist or was removed. Agents keep their tasks and try again.
pub(crate) fn not_registered(node: NodeId) -> Status {
    Status::not_found(format!("node {node} is not registered with the swarm"))
}

fn state_action(node: &Node, state: NodeState, message: &str) -> Action {
    Action::NodeStatus { node: node.id, status: status_of(node, state, message), description: None }
}

/// The status of a node in a new state; its address stays.
fn status_of(node: &Node, state: NodeState, message: &str) -> NodeStatus {
    NodeStatus {
        state,
        message: message.to_owned(),
        addr: node.status.addr,
        ..NodeStatus::default()
    }
}
