//! Selects among the copies of a volume, which imports and restored backups can leave on several
//! nodes. If no stored move and no report shows which one is valid, the task waits. Its reason then
//! names the commands with which the user decides, such as removing the outdated copies.

use std::collections::BTreeSet;
use std::time::Duration;

use store::State;
use types::constraint::all_match;
use types::feature_level::{VOLUME_MOVE_LEVEL, supports};
use types::node::{Availability, NODE_VOLUMES_MAX, NodeState, NodeVolume};
use types::volume_move::MovePhase;
use types::{Node, NodeId, Task, Timestamp};

/// In a recovery, one manager replaces all others, from its own state or a backup. A task that
/// begins to wait within this time afterwards is assumed to wait because of it.
const RECOVERY_EFFECT_MAX: Duration = Duration::from_secs(600);
/// Maximum number of nodes that a reason names.
const NAMES_MAX: usize = 5;

/// The `nodes` that have a copy of the volume `name`, except where another slot uses it.
pub(super) struct Copies<'a> {
    pub(super) state: &'a State,
    pub(super) name: &'a str,
    pub(super) nodes: &'a BTreeSet<NodeId>,
}

impl Copies<'_> {
    /// The node with the latest import of the volume, if that import happened while the task was
    /// already waiting. An earlier import, such as a test of a backup, has old data.
    pub(super) fn latest_import(&self, waits_since: Timestamp) -> Option<NodeId> {
        // After a recovery, the user may import a volume before its lost node is detected and the
        // task begins to wait. Imports then count from the recovery on.
        let has_caused_wait = |time: &Timestamp| waits_since.since(*time) < RECOVERY_EFFECT_MAX;
        let recovered_at = self.recovered_at().filter(has_caused_wait);
        let since = recovered_at.map_or(waits_since, |time| time.min(waits_since));
        let imports = self.reported_copies().map(|(node, copy)| (copy.imported_at, node.id));
        let latest = imports.filter(|(imported_at, _)| *imported_at > since).max();
        latest.map(|(_, node)| node)
    }

    /// Whether the volume has left `node` since the restored backup: the `predecessor` predates the
    /// recovery and had the volume there, but the node now reports that it has none.
    pub(super) fn has_left_since_backup(&self, predecessor: &Task, node: &Node) -> bool {
        let Some(description) = &node.description else { return false };
        // During the switch of a move, the source no longer reports the volume either. The volume
        // has not left unnoticed then: the stored move names the node that has it.
        let is_switching = self
            .pending_phases(node.id)
            .any(|phase| matches!(phase, MovePhase::Stopping | MovePhase::Switched));
        let volumes = &description.volumes;
        // An older daemon may report no volumes, and a full list may be truncated.
        let is_report_complete =
            supports(node, VOLUME_MOVE_LEVEL) && volumes.len() < NODE_VOLUMES_MAX;
        self.recovered_at().is_some_and(|time| predecessor.meta.created_at < time)
            && node.status.state == NodeState::Ready
            && is_report_complete
            && !volumes.iter().any(|volume| volume.name == self.name)
            && !is_switching
    }

    /// The node to which the volume has gone after [`Self::has_left_since_backup`]: that with a new
    /// import, or with the only copy if it was not imported. The error is the reason to wait.
    pub(super) fn find_moved(
        &self,
        source: &Node,
        waits_since: Timestamp,
    ) -> Result<NodeId, String> {
        if let Some(node) = self.latest_import(waits_since) {
            return Ok(node);
        }
        // A node's description is that of the backup until it connects, and lags behind a move.
        let mut nodes = self.state.nodes();
        let are_reports_current = nodes.all(|node| node.status.state != NodeState::Unknown)
            && self.pending_phases(source.id).next().is_none();
        let copies: Vec<_> = self.reported_copies().collect();
        if let [(node, copy)] = copies.as_slice()
            && are_reports_current
            && !copy.imported_at.is_set()
        {
            return Ok(node.id);
        }
        let name = self.name;
        let source = source.hostname();
        let names = hostnames(&copies);
        let found = if names.is_empty() {
            "no other node reports it".to_owned()
        } else {
            format!("it is on {names}")
        };
        Err(format!(
            "waiting for volume {name}, which node {source} had in the restored backup but no \
             longer has ({found}): import the valid data with `swarmctl volume import --node NODE \
             --replace {name} FILE`, or start without it after `swarmctl volume create --node \
             {source} {name}`"
        ))
    }

    /// The nodes for a task without a predecessor. Fails with the reason to wait if an import has
    /// left more copies than there are tasks for them.
    pub(super) fn for_first_task(&self, task: &Task) -> Result<BTreeSet<NodeId>, String> {
        let constraints = &task.spec.placement.constraints;
        let mut copies: Vec<_> = self.reported_copies().collect();
        copies.retain(|(node, _)| all_match(constraints, node));
        let last_import_at = copies.iter().map(|(_, copy)| copy.imported_at).max();
        let Some(imported_at) = last_import_at.filter(|time| time.is_set()) else {
            return Ok(self.nodes.clone());
        };
        // A node that was already down or drained before the import has an outdated copy, which the
        // import replaces. The last change of the node stands for the time at which that began.
        copies.retain(|(node, _)| {
            let is_unusable = node.status.state == NodeState::Down
                || node.spec.availability == Availability::Drain;
            !is_unusable || node.meta.updated_at >= imported_at
        });
        // A single copy is never in doubt, even if no task counts as waiting.
        if copies.len() <= self.waiting_task_count(task).max(1) {
            return Ok(self.nodes.clone());
        }
        if let Some(node) = self.latest_import(task.meta.created_at) {
            return Ok([node].into());
        }
        let name = self.name;
        let nodes = hostnames(&copies);
        Err(format!(
            "waiting for volume {name}, which has different copies on {nodes} since an import: \
             remove the outdated ones with `swarmctl volume rm --node NODE {name}`, or select one \
             with a constraint"
        ))
    }

    /// The number of tasks of a service that still need a node with this volume.
    fn waiting_task_count(&self, task: &Task) -> usize {
        let mut mounts = task.spec.container.mounts.iter();
        // If no mount has this very name, it was expanded from a template, and belongs to one slot.
        if !mounts.any(|mount| mount.source == self.name) {
            return 1;
        }
        let tasks = self.state.tasks_of_service(task.service_id);
        tasks.filter(|other| other.is_runnable() && other.node_id.is_none()).count()
    }

    fn reported_copies(&self) -> impl Iterator<Item = (&Node, &NodeVolume)> {
        self.nodes.iter().filter_map(|id| {
            let node: &Node = self.state.node(*id)?;
            let mut volumes = node.description.as_ref()?.volumes.iter();
            Some((node, volumes.find(|volume| volume.name == self.name)?))
        })
    }

    /// The phases of the moves of the volume that a node has not finished.
    fn pending_phases(&self, node: NodeId) -> impl Iterator<Item = MovePhase> {
        let moves = self.state.volume_moves().iter();
        moves
            .filter(move |moving| {
                moving.pending.contains(&node) && moving.volumes.contains(self.name)
            })
            .map(|moving| moving.phase)
    }

    fn recovered_at(&self) -> Option<Timestamp> {
        let time = self.state.cluster()?.access.recovered_at;
        time.is_set().then_some(time)
    }
}

fn hostnames(copies: &[(&Node, &NodeVolume)]) -> String {
    let names = copies.iter().take(NAMES_MAX).map(|(node, _)| node.hostname());
    names.collect::<Vec<_>>().join(", ")
}
