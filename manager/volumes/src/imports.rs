//! Selects among copies that no stored move connects. An import leaves such copies, and so do
//! managers that were restored from a backup. If nothing shows which copy is valid, the task waits
//! until a user decides.

use std::collections::BTreeSet;
use std::time::Duration;

use types::container_spec::Mount;
use types::node::{Availability, NodeState};
use types::volume::is_old_copy_name;
use types::volume_move::MovePhase;
use types::volume_view::VolumeState;
use types::{Node, NodeId, Task, Timestamp};

use crate::copies::{may_be_truncated, reports};
use crate::mounts::lasting_volumes;
use crate::slots::{Claim, is_waiting};
use crate::{Effect, Event, Obstacle, VolumeCopy, Volumes, fixed_name, hostname};

/// In a recovery, one manager replaces all others, from its own state or a backup. A task that
/// begins to wait within this time afterwards is assumed to wait because of it.
const RECOVERY_EFFECT_MAX: Duration = Duration::from_secs(600);
/// Maximum number of nodes that an obstacle names.
const NAMES_MAX: usize = 5;

impl<'s> Volumes<'s> {
    /// The copy for a task whose predecessor `earlier` has used `copy`. That is the same one, unless
    /// one of the copies that are `free` of other slots replaces it.
    pub(crate) fn copy_or_import(
        &self,
        claim: &Claim<'_>,
        earlier: &Task,
        copy: VolumeCopy<'s>,
        free: &[VolumeCopy<'s>],
    ) -> Result<VolumeCopy<'s>, Obstacle> {
        let task = claim.task;
        let tasks = self.state.tasks_in_slot(task.service_id, task.slot);
        let later = tasks.filter(|task| task.meta.creation() > earlier.meta.creation());
        // A task that was created by a clock that was behind must not make old imports count.
        let created = later.map(|task| task.meta.created_at);
        let waits_since = created.filter(|time| *time > earlier.meta.created_at).min();
        let import = self.latest_import(claim, free, waits_since.unwrap_or(task.meta.created_at));
        if self.has_left_since_backup(claim, earlier, copy) {
            return import.map_or_else(|| self.find_moved(claim, copy.node, free), Ok);
        }
        let is_replaceable = match Event::Import.effect(copy.state) {
            Effect::Yield => self.is_given_up(task, copy.node),
            effect => effect == Effect::Replace,
        };
        Ok(import.filter(|_| is_replaceable).unwrap_or(copy))
    }

    /// The latest import, if it happened while the task was already waiting. An earlier import, such
    /// as a test of a backup, has old data. So has a copy that was imported or restored for another slot.
    fn latest_import(
        &self,
        claim: &Claim<'_>,
        copies: &[VolumeCopy<'s>],
        waits_since: Timestamp,
    ) -> Option<VolumeCopy<'s>> {
        // After a recovery, the user may import a volume before its lost node is detected and the
        // task begins to wait. Imports then count from the recovery on.
        let has_caused_wait = |time: &Timestamp| waits_since.since(*time) < RECOVERY_EFFECT_MAX;
        let recovered_at = self.recovered_at().filter(has_caused_wait);
        let since = recovered_at.map_or(waits_since, |time| time.min(waits_since));
        let imports = copies.iter().copied().filter(|copy| copy.imported_at() > Some(since));
        imports
            .filter(|copy| !self.is_of_other_slot(claim, *copy))
            .max_by_key(|copy| copy.imported_at())
    }

    /// Whether only other slots of the service have used a copy, even if they no longer exist.
    fn is_of_other_slot(&self, claim: &Claim<'_>, copy: VolumeCopy<'_>) -> bool {
        let mut slots = Vec::from_iter(copy.slots_of(&claim.task.service_name));
        if slots.is_empty() {
            // The service may have had another name.
            let former = copy
                .last_slots()
                .iter()
                .filter(|last| self.state.service_by_name(&last.service).is_none());
            slots.extend(former.map(|last| last.slot));
        }
        !slots.is_empty() && !slots.contains(&claim.task.slot) && self.has_rival_slots(claim)
    }

    /// Whether a node is down, or is drained and has stopped its task of the slot.
    fn is_given_up(&self, task: &Task, id: NodeId) -> bool {
        // On a drained node, the old task can keep running until its replacement runs.
        let mut tasks = self.state.tasks_in_slot(task.service_id, task.slot);
        let has_task = tasks.any(|other| other.node_id == Some(id) && other.holds_resources());
        self.state.node(id).is_some_and(|node| {
            node.status.state == NodeState::Down
                || (node.spec.availability == Availability::Drain && !has_task)
        })
    }

    /// Whether restored managers have missed a move: `earlier` predates their recovery and has used
    /// the copy, but its node now reports that it has none.
    fn has_left_since_backup(
        &self,
        claim: &Claim<'_>,
        earlier: &Task,
        copy: VolumeCopy<'_>,
    ) -> bool {
        let has_complete_report =
            |node: &Node| node.status.state == NodeState::Ready && !may_be_truncated(reports(node));
        // A node does not list a volume during the switch of a known move either.
        let mut moves = self.open_moves_of(&claim.name, copy.node);
        self.recovered_at().is_some_and(|time| earlier.meta.created_at < time)
            && !copy.is_listed()
            && self.state.node(copy.node).is_some_and(|node| has_complete_report(node))
            && !moves
                .any(|moving| matches!(moving.phase, MovePhase::Stopping | MovePhase::Switched))
            && fixed_name(claim.mount, earlier).as_ref() == Some(&claim.name)
    }

    /// Whether the managers have recovered, and a node keeps the old copy that a move or a restore
    /// of this volume leaves. If it lacks the volume, it has then not simply lost its disk.
    #[must_use]
    pub fn may_have_moved_unseen(&self, name: &str, source: NodeId) -> bool {
        let is_old_copy = |other: &str| {
            is_old_copy_name(other)
                && other.rsplit_once('.').is_some_and(|(start, _)| start == name)
        };
        let mut listed = self.state.node(source).into_iter().flat_map(|node| reports(node));
        self.recovered_at().is_some() && listed.any(|report| is_old_copy(&report.name))
    }

    /// Fails while recovered managers have not heard from a node. Its list is that of their
    /// backup, so it does not show that the node lacks a volume.
    pub(crate) fn check_reports_since_recovery(&self, name: &str) -> Result<(), Obstacle> {
        self.silent_since_recovery().next().map_or(Ok(()), |node| {
            Err(Obstacle::Unreported { volume: name.to_owned(), node: node.hostname() })
        })
    }

    /// The nodes from which recovered managers may not have heard, so that their lists can be old.
    pub fn silent_since_recovery(&self) -> impl Iterator<Item = &'s Node> + use<'s> {
        let state = self.state;
        self.recovered_at().into_iter().flat_map(move |time| {
            state.nodes().map(|node| &**node).filter(move |node| {
                matches!(node.status.state, NodeState::Unknown | NodeState::Down)
                    && node.meta.updated_at.since(time) < RECOVERY_EFFECT_MAX
            })
        })
    }

    /// The sources of the mounts whose tasks can get an empty or outdated copy if managers are
    /// restored from this state. Tasks of global services always stay with their copies.
    #[must_use]
    pub fn uncertain_after_restore(&self) -> BTreeSet<String> {
        let services = self.state.services().filter(|service| !service.spec.mode.is_global());
        let specs =
            services.flat_map(|service| service.fallback().into_iter().chain([&service.spec]));
        let mounts = specs.flat_map(|spec| lasting_volumes(&spec.task));
        let mut sources: BTreeSet<_> = mounts.map(|mount| mount.source.clone()).collect();
        sources.retain(|source| !self.copies(source).iter().any(|copy| copy.is_shared()));
        sources
    }

    /// The result of a move that the managers have missed: the only copy, if it was not imported.
    /// Without a trace of that move on the source, the copy can be that of another replica.
    pub(crate) fn find_moved(
        &self,
        claim: &Claim<'_>,
        source: NodeId,
        free: &[VolumeCopy<'s>],
    ) -> Result<VolumeCopy<'s>, Obstacle> {
        let name = claim.name.as_str();
        // A node's description is that of the backup until it connects, and lags behind a move.
        let mut nodes = self.state.nodes();
        let are_reports_current = nodes.all(|node| node.status.state != NodeState::Unknown)
            && self.open_moves_of(name, source).next().is_none();
        let listed: Vec<_> = free.iter().copied().filter(|copy| copy.is_listed()).collect();
        let has_moved = are_reports_current && self.may_have_moved_unseen(name, source);
        let can_be_result = |copy: VolumeCopy<'_>| {
            copy.node != source
                && copy.imported_at().is_none()
                && !self.is_of_other_slot(claim, copy)
        };
        match listed[..] {
            [only] if has_moved && can_be_result(only) => Ok(only),
            _ => Err(Obstacle::LeftSinceBackup {
                volume: name.to_owned(),
                source: hostname(self.state, source),
                nodes: self.hostnames(&listed),
            }),
        }
    }

    /// The copies for a task without a predecessor. Fails if an import has left more copies than
    /// there are tasks for them.
    pub(crate) fn without_rival_imports(
        &self,
        claim: &Claim<'_>,
        free: Vec<VolumeCopy<'s>>,
    ) -> Result<Vec<VolumeCopy<'s>>, Obstacle> {
        let task = claim.task;
        let mut rivals = free.clone();
        rivals.retain(|copy| copy.is_listed() && self.is_allowed(task, *copy));
        let Some(imported_at) = rivals.iter().filter_map(|copy| copy.imported_at()).max() else {
            return Ok(free);
        };
        // A node that was already down or drained before the import has an outdated copy, which the
        // import replaces. The last change of the node stands for the time at which that began.
        let is_outdated = |node: &Node| {
            let is_unusable = node.status.state == NodeState::Down
                || node.spec.availability == Availability::Drain;
            is_unusable && node.meta.updated_at < imported_at
        };
        rivals.retain(|copy| self.state.node(copy.node).is_some_and(|node| !is_outdated(node)));
        // A name that was expanded from a template belongs to one slot.
        let waiting_count = if claim.mount.source == claim.name {
            self.state.tasks_of_service(task.service_id).filter(|other| is_waiting(other)).count()
        } else {
            1
        };
        if rivals.len() <= waiting_count.max(1) {
            return Ok(free);
        }
        let import = self.latest_import(claim, &free, task.meta.created_at);
        import.map(|copy| vec![copy]).ok_or_else(|| self.rivalry(claim, &rivals))
    }

    pub(crate) fn rivalry(&self, claim: &Claim<'_>, rivals: &[VolumeCopy<'_>]) -> Obstacle {
        let mut used = rivals.to_vec();
        used.retain(|copy| copy.slots_of(&claim.task.service_name).next().is_some());
        Obstacle::RivalCopies {
            volume: claim.name.clone(),
            nodes: self.hostnames(rivals),
            last_used: self.hostnames(&used),
        }
    }

    /// If an assigned task mounts an import instead of the copy of its predecessor: the node with
    /// that copy, and the name of the volume.
    #[must_use]
    pub fn replaced_by_import(&self, task: &Task, mount: &Mount) -> Option<(&'s Node, String)> {
        let name = fixed_name(mount, task)?;
        let target = task.node_id?;
        self.copy(&name, target).imported_at()?;
        let source = self.state.node(self.follow_moves(self.predecessor(task, mount)?, &name)?)?;
        // A missing copy counts, because its node may still return with it.
        let old = self.copy(&name, source.id);
        let had_copy = old.state != VolumeState::New && !old.is_shared();
        (had_copy && source.id != target).then_some((&**source, name))
    }

    pub(crate) fn recovered_at(&self) -> Option<Timestamp> {
        let time = self.state.cluster()?.access.recovered_at;
        time.is_set().then_some(time)
    }

    fn hostnames(&self, copies: &[VolumeCopy<'_>]) -> Vec<String> {
        copies.iter().take(NAMES_MAX).map(|copy| hostname(self.state, copy.node)).collect()
    }
}
