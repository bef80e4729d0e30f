//! The state of a *copy*: the volume that one node has, or had, under a name.
//!
//! A node's report is the weakest source, because it lags. During a move from n1 to n2, both nodes
//! or neither may list the volume, so the stored move decides until they have confirmed its end:
//! n1 has the copy before the phase `Switched`, and n2 from then on.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use store::{State, VolumeKey};
use types::cluster::LostVolume;
use types::node::{NODE_VOLUMES_MAX, NodeVolume, SlotName};
use types::volume_move::{MovePhase, VolumeMove};
use types::volume_view::VolumeState;
use types::{Node, NodeId, Task, Timestamp};

use crate::Volumes;

#[derive(Clone, Copy, Debug)]
pub struct VolumeCopy<'s> {
    pub node: NodeId,
    pub state: VolumeState,
    /// `None` if the node does not list the volume.
    pub(crate) report: Option<&'s NodeVolume>,
    /// The entry with its slots and layouts, also while it is missing or on its way to this node.
    pub(crate) notes: Option<&'s NodeVolume>,
}

impl<'s> VolumeCopy<'s> {
    /// Whether other nodes reach the same data.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.report.is_some_and(|report| report.is_shared)
    }

    /// Whether the node has data that no other node reaches.
    #[must_use]
    pub fn has_local_data(self) -> bool {
        self.state.has_data() && !self.is_shared()
    }

    /// Whether the node lists a volume with this name, even an empty or outdated one.
    #[must_use]
    pub fn is_listed(self) -> bool {
        self.report.is_some()
    }

    pub(crate) fn imported_at(self) -> Option<Timestamp> {
        self.report.map(|report| report.imported_at).filter(|time| time.is_set())
    }

    /// The slots that have last used it, as far as the leader has noted them.
    #[must_use]
    pub fn last_slots(self) -> &'s [SlotName] {
        self.notes.map_or(&[], |notes| &notes.slots)
    }

    /// The numbers of those [`Self::last_slots`] that belong to the service with this name.
    pub(crate) fn slots_of(self, service: &str) -> impl Iterator<Item = u64> {
        self.last_slots().iter().filter(move |last| last.service == service).map(|last| last.slot)
    }
}

impl<'s> Volumes<'s> {
    /// The copy that a node has under a name, with its state. Every other answer derives from this
    /// function. The state is `New` if nothing is known of such a copy.
    #[must_use]
    pub fn copy(&self, name: &str, id: NodeId) -> VolumeCopy<'s> {
        let Some(node) = self.state.node(id) else {
            let is_lost = self.lost_on(id).any(|lost| lost.name == name);
            let state = if is_lost { VolumeState::Lost } else { VolumeState::New };
            return VolumeCopy { node: id, state, report: None, notes: None };
        };
        let report = reports(node).iter().find(|report| report.name == name);
        let mut has_data = report.is_some();
        let mut is_missing = node.missing_volumes().iter().any(|missing| missing == name);
        let mut state_with_data = VolumeState::Present;
        for moving in self.open_moves_of(name, id) {
            let is_restore = moving.restore.is_some();
            let has_switched = moving.phase == MovePhase::Switched;
            // Until a restore has switched, its volumes have other names, so reports are right.
            if has_switched || !is_restore {
                has_data = moving.holder() == id;
            }
            // The copy that the source has lacked is replaced by one on another node.
            if has_switched && !has_data {
                is_missing = false;
            }
            state_with_data = if is_restore { VolumeState::Restoring } else { VolumeState::Moving };
        }
        let state = match (is_missing, has_data) {
            (true, _) => VolumeState::Missing,
            (false, true) => state_with_data,
            (false, false) => VolumeState::New,
        };
        let kept = || {
            let description = node.description.as_ref().filter(|_| state != VolumeState::New)?;
            description.unlisted_volumes.iter().find(|notes| notes.name == name)
        };
        VolumeCopy { node: id, state, report, notes: report.or_else(kept) }
    }

    /// The state of [`Self::copy`].
    #[must_use]
    pub fn state(&self, name: &str, node: NodeId) -> VolumeState {
        self.copy(name, node).state
    }

    /// The copies with this name, ordered by their nodes. None of them is `New`.
    #[must_use]
    pub fn copies(&self, name: &str) -> Vec<VolumeCopy<'s>> {
        let reporting = self.state.nodes_with_volume(VolumeKey::Name(name.to_owned()));
        let mut nodes: BTreeSet<_> = reporting.map(|node| node.id).collect();
        nodes.extend(self.unreported().get(name).into_iter().flatten());
        let copies = nodes.into_iter().map(|node| self.copy(name, node));
        copies.filter(|copy| copy.state != VolumeState::New).collect()
    }

    /// The copies of a node, which may have been removed, by their names. None of them is `New`.
    #[must_use]
    pub fn copies_on(&self, id: NodeId) -> BTreeMap<&'s str, VolumeCopy<'s>> {
        let names: Vec<&str> = match self.state.node(id) {
            Some(node) => self.names_on(node).collect(),
            None => self.lost_on(id).map(|lost| lost.name.as_str()).collect(),
        };
        let copies = names.into_iter().map(|name| (name, self.copy(name, id)));
        copies.filter(|(_, copy)| copy.state != VolumeState::New).collect()
    }

    /// The moves and restores of a volume that a node has not finished, oldest first.
    pub fn open_moves_of(&self, name: &str, node: NodeId) -> impl Iterator<Item = &'s VolumeMove> {
        self.open_moves().iter().copied().filter(move |moving| {
            // The source of a restore only becomes pending at the switch.
            let is_source = moving.from == node && !moving.phase.is_decided();
            (is_source || moving.pending.contains(&node)) && moving.volumes.contains(name)
        })
    }

    pub(crate) fn open_moves(&self) -> &[&'s VolumeMove] {
        self.open_moves.get_or_init(|| {
            let moves = self.state.volume_moves().iter();
            moves.filter(|moving| !moving.pending.is_empty()).collect()
        })
    }

    /// The names under which a node may have a copy. They can repeat.
    pub(crate) fn names_on(&self, node: &'s Node) -> impl Iterator<Item = &'s str> {
        let moves = self.open_moves().iter().copied();
        let own_moves = moves.filter(|moving| moving.pending.contains(&node.id));
        let listed = reports(node).iter().map(|report| &report.name);
        let moving = own_moves.flat_map(|moving| &moving.volumes);
        listed.chain(node.missing_volumes()).chain(moving).map(String::as_str)
    }

    /// The names under which any node may have a copy.
    pub(crate) fn names(&self) -> BTreeSet<&'s str> {
        let on_nodes = self.state.nodes().flat_map(|node| self.names_on(node));
        on_nodes.chain(self.unreported().keys().copied()).collect()
    }

    fn unreported(&self) -> &HashMap<&'s str, BTreeSet<NodeId>> {
        self.unreported.get_or_init(|| {
            let mut by_name: HashMap<&str, BTreeSet<NodeId>> = HashMap::new();
            for &moving in self.open_moves() {
                for name in &moving.volumes {
                    by_name.entry(name).or_default().extend(&moving.pending);
                }
            }
            for lost in self.lost() {
                by_name.entry(&lost.name).or_default().insert(lost.node);
            }
            by_name
        })
    }

    /// The volumes of a removed node that no user has given up.
    pub fn lost_on(&self, node: NodeId) -> impl Iterator<Item = &'s LostVolume> + use<'s> {
        self.lost().iter().filter(move |lost| lost.node == node)
    }

    pub(crate) fn lost(&self) -> &'s [LostVolume] {
        self.state.cluster().map_or(&[], |cluster| &cluster.lost_volumes)
    }

    /// The node that now has the volume of a task. The search begins at the node of the task, and
    /// follows each move that has switched the valid copy from there to another node.
    pub(crate) fn follow_moves(&self, task: &Task, name: &str) -> Option<NodeId> {
        self.follow(task, |moving| moving.volumes.contains(name))
    }

    /// Like [`Self::follow_moves`], for any data that a move `takes`.
    pub(crate) fn follow(
        &self,
        task: &Task,
        takes: impl Fn(&VolumeMove) -> bool,
    ) -> Option<NodeId> {
        let mut node = task.node_id?;
        let mut has_moved = false;
        // Each move lists the tasks that used the volume on its source, so only the first one of a
        // chain lists this task. A task that it does not list started after the move, and has
        // created another volume with the same name.
        for moving in self.state.volume_moves() {
            if moving.phase == MovePhase::Switched
                && moving.from == node
                && takes(moving)
                && (has_moved || moving.tasks.contains(&task.id))
            {
                node = moving.to;
                has_moved = true;
            }
        }
        Some(node)
    }
}

pub(crate) fn reports(node: &Node) -> &[NodeVolume] {
    node.description.as_ref().map_or(&[], |description| &description.volumes)
}

/// Whether a node may have volumes for which its list had no room.
pub(crate) fn may_be_truncated(reports: &[NodeVolume]) -> bool {
    reports.len() >= NODE_VOLUMES_MAX
}

/// Whether a task must stop, because its volumes leave its node or are replaced.
#[must_use]
pub fn is_evicted(state: &State, task: &Task) -> bool {
    // Under Compose's rules, a task without mounts can belong to a group.
    (!task.spec.container.mounts.is_empty() || task.spec.rules().keeps_sharers_together())
        && state.volume_moves().iter().any(|moving| moving.evicts(task.id))
}

/// The hostname of a node, or its ID after its removal.
#[must_use]
pub fn hostname(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.hostname())
}
