//! Lists, updates and removes nodes. Rejects demotions and removals that would lose quorum.

mod drain;
mod lost_images;
mod lost_volumes;
mod undeclared;

use std::sync::Arc;
use std::time::Duration;

use store::{Action, Object, ObjectId, State, TRANSACTION_ACTIONS_MAX};
use types::filter::{self, Filter, Filters};
use types::node::NodeState;
use types::reboot::PendingReboot;
use types::service::labels::STOP_ANYWAY;
use types::{
    ChangePlan, Cluster, Node, NodeId, NodeRole, NodeSpec, Task, TaskState, TaskStatus, Timestamp,
    Version,
};

pub use self::drain::{DrainOrder, DrainedVolumes};
use crate::risks::consent;
use crate::{ControlApi, Error, deployer, key, stops, validate};

/// Maximum number of tasks that the transaction which removes their node marks as orphaned. The
/// removal of the node and the revocation of its certificate are two more.
const ORPHANS_MAX: usize = TRANSACTION_ACTIONS_MAX - 2;

/// Maximum time to wait until a demoted node has left the Raft group.
const RAFT_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Safety margin by which a revocation outlives the certificate.
const REVOCATION_MARGIN: Duration = Duration::from_secs(7 * 24 * 3600);

/// A node with its current Raft status.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub node: Arc<Node>,
    /// True if the node is the leader of the Raft group.
    pub leader: bool,
    /// True if the node is a manager that responded recently.
    pub reachable: bool,
}

/// All nodes, and which of them has answered the request.
#[derive(Clone, Debug)]
pub struct NodeList {
    /// The nodes, sorted by ID, and then placeholders for Raft members without a node.
    pub nodes: Vec<NodeView>,
    /// ID of the node that handles the request.
    pub self_id: NodeId,
}

impl ControlApi {
    /// Lists the nodes by ID, then the undeclared Raft members: those that belong to no node.
    pub fn list_nodes(&self, filters: &[Filter]) -> Result<NodeList, Error> {
        let filters = Filters::new(filters, filter::NODE)?;
        let state = self.state();
        let undeclared = self.undeclared_members(&state);
        let nodes = state
            .nodes()
            .chain(&undeclared)
            .filter(|node| crate::filter::node_matches(&filters, node));
        let shown = |node: &Arc<Node>| match &self.deployer {
            Some(deployer) => self.node_view(&deployer::visible_part(deployer, &state, node)),
            None => self.node_view(node),
        };
        Ok(NodeList { nodes: nodes.map(shown).collect(), self_id: self.membership.self_id() })
    }

    /// Returns a node by ID, hostname or unique ID prefix.
    pub fn get_node(&self, key: &str) -> Result<NodeView, Error> {
        let state = self.state();
        if let Some(member) = self.undeclared_member(&state, key) {
            return Ok(self.node_view(&member));
        }
        key::node(&state, key, self.membership.self_id()).map(|node| self.node_view(node))
    }

    /// Updates the labels, role or availability of a node. Another availability cancels its stored drain,
    /// and so does the confirmation of the present one, before the drain has changed that.
    ///
    /// # Errors
    /// Fails if the spec is invalid, the node changed since it was read, or a demotion would leave
    /// no manager or no quorum. Without the label [`STOP_ANYWAY`], also if its stops would do harm.
    pub async fn update_node(
        &self,
        id: NodeId,
        version: Version,
        mut spec: NodeSpec,
    ) -> Result<NodeView, Error> {
        let stops_anyway = spec.labels.remove(STOP_ANYWAY).is_some_and(|value| value != "false");
        validate::node_spec(&spec)?;
        self.propose_with_retries(|| {
            let state = self.state();
            let node = key::node(&state, id.as_str(), self.membership.self_id())?;
            if node.meta.version != version {
                return Err(Error::Stale { object: format!("node {id}") });
            }
            if is_demotion(node, &spec) {
                self.check_demotion(&state, node)?;
            }
            let stored = state.cluster().ok_or(Error::NotReady)?;
            let mut cluster = Cluster::clone(stored);
            if node.spec.role == NodeRole::Worker && spec.role == NodeRole::Manager {
                redate_demotion(&mut cluster, id, self.system.now());
            }
            let mut changed = Node { spec: spec.clone(), ..Node::clone(node) };
            PendingReboot::forget_if_overruled(&node.spec, &mut changed.spec);
            drain::cancel_if_overruled(node, &mut changed, &mut cluster, self.system.now());
            let mut actions = vec![];
            // Two changes that are safe individually could together cost the managers or a set the
            // majority. So these also write the cluster object, and conflict.
            if cluster != **stored || is_demotion(node, &spec) || stops::has_member(&state, node) {
                actions.push(Action::Update(Object::from(cluster)));
            }
            if !stops_anyway {
                self.check_stops(&state, node, &changed)?;
            }
            consent::check(&self.risks_of_node_update(&state, &changed)?)?;
            actions.push(Action::Update(Object::from(changed)));
            Ok((actions, ()))
        })
        .await?;
        self.get_node(id.as_str())
    }

    /// Returns what the update of a node would do. Its warnings name the services whose tasks would
    /// have to leave the node, but could run nowhere else.
    ///
    /// # Errors
    /// Fails like the update.
    pub async fn plan_node_update(
        &self,
        key: &str,
        spec: NodeSpec,
        volumes: DrainedVolumes,
    ) -> Result<ChangePlan, Error> {
        validate::node_spec(&spec)?;
        let state = self.state();
        let node = key::node(&state, key, self.membership.self_id())?;
        if is_demotion(node, &spec) {
            self.check_demotion(&state, node)?;
        }
        let changed = Node { spec, ..Node::clone(node) };
        let api = self.clone();
        background::blocking(move || api.plan_node(&state, changed, volumes)).await
    }

    /// Removes a node: revokes its certificate and marks its tasks as orphaned. Tasks that replace
    /// them stay pending if they need a volume of the node.
    ///
    /// `force` permits the removal of a node that is not down. It gives up no data.
    ///
    /// # Errors
    /// Fails if the node is a manager, or if it is not down and `force` is not set.
    pub async fn remove_node(&self, key: &str, force: bool) -> Result<NodeId, Error> {
        if let Some(member) = self.undeclared_member(&self.state(), key) {
            return self.remove_undeclared(&member).await;
        }
        let id = self.get_node(key)?.node.id;
        self.wait_until_member_has_left(id).await;
        let mut is_removed = false;
        while !is_removed {
            is_removed = self.propose_with_retries(|| self.removal_step(id, force)).await?;
        }
        // The scheduler can assign tasks until the node is removed, so those are orphaned now.
        loop {
            let mut batch = live_tasks(&self.state(), id);
            if batch.is_empty() {
                return Ok(id);
            }
            batch.truncate(ORPHANS_MAX);
            self.propose(orphan(&batch, self.system.now())).await?;
        }
    }

    /// The next transaction of the removal of a node, and whether that transaction removes it. If
    /// the node has more tasks than fit into one transaction, earlier ones only mark tasks as
    /// orphaned.
    fn removal_step(&self, id: NodeId, force: bool) -> Result<(Vec<Action>, bool), Error> {
        let state = self.state();
        let node = key::node(&state, id.as_str(), self.membership.self_id())?;
        check_removal(node, force)?;
        let mut cluster = Cluster::clone(state.cluster().ok_or(Error::NotReady)?);
        // Each step records what is lost, so that too many lost volumes fail the first one already.
        lost_volumes::record_lost_volumes(&mut cluster, &state, node)?;
        lost_images::record_lost_images(&mut cluster, &state, node);
        let live = live_tasks(&state, id);
        let now = self.system.now();
        if live.len() > ORPHANS_MAX {
            return Ok((orphan(&live[..ORPHANS_MAX], now), false));
        }
        let mut actions = vec![revoke(cluster, id, now)];
        actions.extend(orphan(&live, now));
        actions.push(Action::Remove { id: ObjectId::Node(id), version: Some(node.meta.version) });
        Ok((actions, true))
    }

    /// Waits until the leader has removed the Raft member of a demoted node, so that users can
    /// remove the node right after its demotion.
    async fn wait_until_member_has_left(&self, id: NodeId) {
        let mut watch = self.store.watch();
        let has_left = async {
            while self.state().node(id).is_some_and(|node| is_leaving(node)) {
                watch.next().await;
            }
        };
        // After a timeout, `check_removal` reports that the node is still a member.
        drop(tokio::time::timeout(RAFT_LEAVE_TIMEOUT, has_left).await);
    }

    fn node_view(&self, node: &Arc<Node>) -> NodeView {
        let raft_id = raft_id_of(node);
        NodeView {
            node: node.clone(),
            leader: raft_id.is_some() && raft_id == self.membership.leader(),
            reachable: raft_id.is_some_and(|raft_id| self.membership.reachable(raft_id)),
        }
    }

    /// Fails if the node is the last manager, or the others would have no quorum without it.
    fn check_demotion(&self, state: &State, node: &Node) -> Result<(), Error> {
        let is_manager = |other: &Node| other.spec.role == NodeRole::Manager;
        if state.nodes().filter(|other| is_manager(other)).count() <= 1 {
            return Err(Error::Precondition(
                "attempting to demote the last manager of the swarm".to_owned(),
            ));
        }
        let mut voters: Vec<u64> =
            self.membership.managers().iter().map(|voter| voter.raft_id).collect();
        // The demotion of a node that has no vote yet cannot affect the quorum.
        let Some(demoted) = raft_id_of(node).filter(|raft_id| voters.contains(raft_id)) else {
            return Ok(());
        };
        let nodes_of =
            |raft_id: u64| state.nodes().filter(move |other| raft_id_of(other) == Some(raft_id));
        // Members that were demoted earlier or belong to no node leave the group as well.
        voters.retain(|&raft_id| {
            raft_id != demoted && nodes_of(raft_id).any(|other| is_manager(other))
        });
        let is_down = |other: &Arc<Node>| {
            matches!(other.status.state, NodeState::Down | NodeState::Disconnected)
        };
        let can_vote =
            |raft_id: u64| self.membership.reachable(raft_id) && !nodes_of(raft_id).any(is_down);
        let reachable_count = voters.iter().filter(|&&raft_id| can_vote(raft_id)).count();
        let quorum = voters.len() / 2 + 1;
        if reachable_count < quorum {
            return Err(Error::Precondition(format!(
                "can't remove member from the raft: this would result in a loss of quorum \
                 ({reachable_count} of the {} other managers are reachable, {quorum} are needed)",
                voters.len()
            )));
        }
        Ok(())
    }
}

fn raft_id_of(node: &Node) -> Option<u64> {
    node.manager_status.as_ref().map(|manager| manager.raft_id)
}

fn is_demotion(node: &Node, new_spec: &NodeSpec) -> bool {
    node.spec.role == NodeRole::Manager && new_spec.role == NodeRole::Worker
}

/// Whether a node was demoted but may still be in the Raft group.
fn is_leaving(node: &Node) -> bool {
    let may_be_member = node.role == NodeRole::Manager || node.manager_status.is_some();
    node.spec.role == NodeRole::Worker && may_be_member
}

/// Fails if a node must not be removed yet. A demoted manager has to leave the Raft group first,
/// because its member would otherwise count for the quorum forever.
fn check_removal(node: &Node, force: bool) -> Result<(), Error> {
    if node.spec.role == NodeRole::Manager {
        return Err(Error::Precondition(format!(
            "node {} is a manager and must be demoted to worker before removal",
            node.id
        )));
    }
    if is_leaving(node) {
        return Err(Error::Precondition(format!(
            "node {} is a demoted manager that is still in the Raft group: try again in a few \
             seconds; if this persists, the other managers have no quorum without it",
            node.id
        )));
    }
    if node.status.state == NodeState::Ready && !force {
        return Err(Error::Precondition(format!(
            "node {} is not down and can't be removed: stop it, run `leave` on it, or use --force",
            node.id
        )));
    }
    Ok(())
}

/// The tasks on a node that have not ended.
fn live_tasks(state: &State, node: NodeId) -> Vec<Arc<Task>> {
    state.tasks_on_node(node).filter(|task| !task.status.state.is_terminal()).cloned().collect()
}

/// Marks tasks as orphaned, because their node will not report them again.
fn orphan(tasks: &[Arc<Task>], now: Timestamp) -> Vec<Action> {
    let status = |task: &Task| TaskStatus {
        state: TaskState::Orphaned,
        timestamp: now,
        message: "node removed".to_owned(),
        ..task.status.clone()
    };
    tasks.iter().map(|task| Action::TaskStatus { task: task.id, status: status(task) }).collect()
}

/// Revokes the certificate of a node until it expires, and removes expired revocations.
fn revoke(mut cluster: Cluster, node: NodeId, now: Timestamp) -> Action {
    // The certificate may have been issued with the default validity, before that was lowered.
    let validity = cluster.spec.node_cert_expiry.max(identity::NODE_VALIDITY_DEFAULT);
    cluster.revoked.retain(|_, until| *until > now);
    // `demoted` rejects the old certificate of a former manager. The revocation replaces that.
    cluster.access.demoted.remove(&node);
    cluster.revoked.insert(node, now.plus(validity + REVOCATION_MARGIN));
    Action::Update(Object::from(cluster))
}

/// The certificate of a promoted node must be newer than its last demotion. If a wrong clock has
/// dated that in the future, the certificate would not be valid yet.
fn redate_demotion(cluster: &mut Cluster, node: NodeId, now: Timestamp) {
    if let Some(time) = cluster.access.demoted.get_mut(&node).filter(|time| time.is_ahead_of(now)) {
        *time = now;
    }
}

#[cfg(test)]
mod tests;
