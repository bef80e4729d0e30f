//! Finds the copy that belongs to a slot.
//!
//! 1. It is the copy that the last task of the slot has used, wherever moves have taken it since.
//! 2. A slot without such a task, as after a scale to 0, takes a copy that no other slot of its
//!    service uses. It prefers the one that a slot with its name has used last.
//! 3. If there is none, it joins the other users of the volume: see `sharing`.
//! 4. Without any, the volume is new, unless it is external or a backup shows that it has existed.
//!
//! `imports` has the exceptions for copies that users have made.

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use types::backup::Subject;
use types::constraint::all_match;
use types::container_spec::Mount;
use types::node::SlotName;
use types::volume::{DriverConfig, can_name};
use types::volume_view::VolumeState;
use types::{ClusterSpec, NodeId, Service, ServiceId, Task, TaskState};

use crate::copies::{may_be_truncated, reports};
use crate::mounts::{
    future_task, has_slot_in_name, has_task_in_name, is_directory, lasting_volumes,
};
use crate::{
    Obstacle, VolumeCopy, Volumes, fixed_name, has_volumes, is_single, named_volumes,
    runs_on_one_node, saved_mounts, written_binds,
};

/// The slots of one service that use the copies of each node, by the sources of the mounts.
pub(crate) type SlotsByNode = HashMap<NodeId, HashMap<String, BTreeSet<u64>>>;

/// The need of a task for the volume of one mount.
pub(crate) struct Claim<'t> {
    pub(crate) task: &'t Task,
    pub(crate) mount: &'t Mount,
    /// It keeps its placeholders if it depends on the node.
    pub(crate) name: String,
}

impl<'t> Claim<'t> {
    pub(crate) fn new(task: &'t Task, mount: &'t Mount) -> Self {
        Self { task, mount, name: fixed_name(mount, task).unwrap_or_else(|| mount.source.clone()) }
    }
}

/// The last user of a copy, as seen by a slot that looks for its data. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LastUser {
    ThisSlot,
    /// The copy is missing, lost or being restored. It may have the data of this slot.
    Unlisted,
    /// The present slot of a single service.
    GroupMember,
    /// A slot with the same number in another service, as before the service was renamed.
    SameNumber,
    Unknown,
    OtherSlot(u64),
}

impl<'s> Volumes<'s> {
    /// The copies of which a task may use any one. Empty if each node can create the volume.
    pub(crate) fn locate(&self, claim: &Claim<'_>) -> Result<Vec<VolumeCopy<'s>>, Obstacle> {
        let all = self.copies(&claim.name);
        if all.iter().any(|copy| copy.is_shared()) {
            // Without driver options in the mount, a node that lacks the shared volume would create
            // an empty one, so only the nodes that have it are suitable.
            let has_options = claim.mount.volume.driver_config != DriverConfig::default();
            return Ok(if has_options { vec![] } else { all });
        }
        let free: Vec<_> = all.into_iter().filter(|copy| !self.is_taken(claim, *copy)).collect();
        let found = match self.last_use(claim) {
            Some((earlier, copy)) => vec![self.copy_or_import(claim, earlier, copy, &free)?],
            None => {
                let mut copies = self.without_rival_imports(claim, free)?;
                let reserved = self.reserved_node(claim);
                copies.retain(|copy| Some(copy.node) != reserved);
                self.most_familiar(claim, copies)?
            }
        };
        let found = if found.is_empty() { self.copies_to_join(claim) } else { found };
        let found = self.without_empty_start(claim, found)?;
        if found.is_empty() && !has_task_in_name(claim.mount) {
            self.check_reports_since_recovery(&claim.name)?;
            self.check_not_external(claim)?;
        }
        Ok(found)
    }

    /// The latest other task of the slot whose container had the volume, and the copy with its data.
    /// `None` if there is no such task, or if a user has given up the volume with its node.
    pub(crate) fn last_use(&self, claim: &Claim<'_>) -> Option<(&'s Task, VolumeCopy<'s>)> {
        let Claim { task, mount, name } = claim;
        // For the volumes of plugins, only the reports of the nodes decide.
        if !mount.volume.driver_config.is_local() {
            return None;
        }
        let earlier = self.predecessor(task, mount)?;
        let mut copy = self.copy(name, self.follow_moves(earlier, name)?);
        if self.state.node(copy.node).is_none() {
            self.lost_on(copy.node).find(|lost| can_name(name, &lost.name))?;
            copy.state = VolumeState::Lost;
        } else if copy.state == VolumeState::New {
            if self.is_given_up_on(copy.node, name) && !self.copies(name).is_empty() {
                return None;
            }
            // The list of a node lacks its newest volumes, and those beyond its limit.
            copy.state = VolumeState::Present;
        }
        Some((earlier, copy))
    }

    pub(crate) fn predecessor(&self, task: &Task, mount: &Mount) -> Option<&'s Task> {
        self.latest_task(task.service_id, task.slot, |earlier| {
            earlier.id != task.id
                && earlier.status.container_status.is_some()
                && named_volumes(&earlier.spec).any(|used| used.source == mount.source)
        })
    }

    fn latest_task(
        &self,
        service: ServiceId,
        slot: u64,
        is_suitable: impl Fn(&Task) -> bool,
    ) -> Option<&'s Task> {
        let tasks = self.state.tasks_in_slot(service, slot).map(AsRef::as_ref);
        tasks.filter(|task| is_suitable(task)).max_by_key(|task| (task.meta.creation(), task.id))
    }

    /// Whether another slot of the service uses a copy, or is about to return to it.
    fn is_taken(&self, claim: &Claim<'_>, copy: VolumeCopy<'_>) -> bool {
        let task = claim.task;
        let first_user = copy.slots_of(&task.service_name).min();
        if !self.has_rival_slots(claim) || first_user == Some(task.slot) {
            return false;
        }
        let is_returning = first_user.is_some_and(|slot| {
            self.state.tasks_in_slot(task.service_id, slot).any(|other| is_waiting(other))
        });
        let slots = self.slots_by_node(task.service_id);
        let users = slots.get(&copy.node).and_then(|by_name| by_name.get(&claim.name));
        is_returning || users.into_iter().flatten().any(|slot| *slot != task.slot)
    }

    /// Whether the slots of a service are meant to have different copies under this name.
    pub(crate) fn has_rival_slots(&self, claim: &Claim<'_>) -> bool {
        let task = claim.task;
        let shares_copy = task.spec.rules().keeps_sharers_together()
            && self.state.service(task.service_id).is_some_and(|own| runs_on_one_node(&own.spec));
        !shares_copy && !has_slot_in_name(claim.mount)
    }

    /// The node of the copy that the first slot of the service is about to take, as when an update
    /// gives it an existing volume. A later slot would leave that data when the service scales down.
    fn reserved_node(&self, claim: &Claim<'_>) -> Option<NodeId> {
        let Claim { task, mount, .. } = claim;
        if !is_directory(mount) || !self.has_rival_slots(claim) {
            return None;
        }
        let slot = (1..task.slot).find(|slot| {
            let mut tasks = self.state.tasks_in_slot(task.service_id, *slot);
            tasks.any(|other| other.desired_state < TaskState::Remove)
        })?;
        let first = self.next_task(self.state.service(task.service_id)?, slot);
        let first_claim = Claim::new(&first, mount);
        // Its tasks already show that it has this copy.
        if self.last_use(&first_claim).is_some_and(|(_, copy)| copy.state.has_data()) {
            return None;
        }
        let copies = self.locate(&first_claim).ok()?;
        let [only] = copies[..] else { return None };
        let is_own = only.slots_of(&task.service_name).min() == Some(task.slot);
        (only.state.has_data() && !is_own).then_some(only.node)
    }

    /// The nodes that a task should prefer, so that it does not mount a copy before the slot for
    /// which it is reserved. Empty if there is no such copy.
    #[must_use]
    pub fn vacant_nodes(&self, task: &Task) -> BTreeSet<NodeId> {
        let claims = lasting_volumes(&task.spec).map(|mount| Claim::new(task, mount));
        let reserved: Vec<_> = claims.filter_map(|claim| self.reserved_node(&claim)).collect();
        if reserved.is_empty() {
            return BTreeSet::new();
        }
        let used = self.slots_by_node(task.service_id);
        let all = self.state.nodes().map(|node| node.id);
        all.filter(|node| !reserved.contains(node) && !used.contains_key(node)).collect()
    }

    /// Those of several copies that most likely have the data of a slot without earlier tasks.
    fn most_familiar(
        &self,
        claim: &Claim<'_>,
        mut copies: Vec<VolumeCopy<'s>>,
    ) -> Result<Vec<VolumeCopy<'s>>, Obstacle> {
        let task = claim.task;
        // A copy is not awaited if a move that restored managers have forgotten has taken it away.
        let all = copies.clone();
        copies.retain(|copy| {
            copy.state != VolumeState::Missing || self.find_moved(claim, copy.node, &all).is_err()
        });
        let classify = |last: &SlotName| {
            let service = self.state.service_by_name(&last.service);
            let is_member = service.is_some_and(|service| {
                is_single(&service.spec) && self.slots(service).contains(&last.slot)
            });
            match (last.slot == task.slot, last.service == task.service_name) {
                (true, true) => LastUser::ThisSlot,
                _ if is_member => LastUser::GroupMember,
                (true, false) => LastUser::SameNumber,
                (false, _) => LastUser::OtherSlot(last.slot),
            }
        };
        let last_user = |copy: &VolumeCopy<'_>| {
            // An import that no slot has used was made for the slot that comes next. Recovered
            // managers may have forgotten the users of an earlier one.
            let is_import = copy.imported_at() > self.recovered_at();
            let default = if is_import { LastUser::ThisSlot } else { LastUser::Unknown };
            let noted = copy.last_slots().iter().map(classify).min().unwrap_or(default);
            let is_at_hand = copy.is_listed() || copy.state == VolumeState::Moving;
            if is_at_hand { noted } else { noted.min(LastUser::Unlisted) }
        };
        // A constraint selects among copies, but only an import outweighs the slot's own data.
        let has_import =
            copies.iter().any(|copy| copy.imported_at().is_some() && self.is_allowed(task, *copy));
        let candidates = copies.iter().filter(|copy| {
            let is_own = copy.last_slots().iter().any(|last| classify(last) == LastUser::ThisSlot);
            self.is_allowed(task, **copy) || (is_own && !has_import)
        });
        let ranks: BTreeSet<_> = candidates.map(last_user).collect();
        let Some(&best) = ranks.first() else { return Ok(copies) };
        // Since the backup of the managers, the first slot can have taken a spare copy, or a new one.
        if best == LastUser::Unknown
            && ranks.len() > 1
            && task.slot == 1
            && self.recovered_at().is_some()
        {
            return Err(self.rivalry(claim, &copies));
        }
        copies.retain(|copy| last_user(copy) == best);
        Ok(copies)
    }

    /// Whether the constraints of a task allow the node of a copy, or that node is unknown.
    pub(crate) fn is_allowed(&self, task: &Task, copy: VolumeCopy<'_>) -> bool {
        let node = self.state.node(copy.node);
        node.is_none_or(|node| all_match(&task.spec.placement.constraints, node))
    }

    /// Prevents that a node creates a volume again which has a backup.
    fn without_empty_start(
        &self,
        claim: &Claim<'_>,
        mut found: Vec<VolumeCopy<'s>>,
    ) -> Result<Vec<VolumeCopy<'s>>, Obstacle> {
        let name = &claim.name;
        let own = self.state.backup_record(claim.task.backup_subject());
        // Only one of the services that share a volume has its backup.
        let of_other_service = || {
            let record = self.state.backups()?.records.iter().find(|record| {
                let service = record.subject.service.filter(|id| *id != claim.task.service_id);
                record.result.volumes.contains(name)
                    && service.is_some_and(|id| self.state.service(id).is_some())
            })?;
            self.copies(name).is_empty().then_some(record)
        };
        let saved = own.filter(|record| record.result.volumes.contains(name));
        let Some(record) = saved.or_else(of_other_service) else { return Ok(found) };
        if record.result.node.is_some_and(|node| self.is_given_up_on(node, name)) {
            return Ok(found);
        }
        if found.is_empty() {
            // The node of the last backup also counts if other slots use the volume there.
            found.extend(record.result.node.map(|node| self.copy(name, node)));
        }
        found.retain(|copy| {
            self.state(name, copy.node) != VolumeState::New
                || self.state.node(copy.node).is_some_and(|node| may_be_truncated(reports(node)))
        });
        if found.is_empty() {
            Err(Obstacle::OnlyBackup { volume: name.clone() })
        } else {
            Ok(found)
        }
    }

    pub(crate) fn slots_by_node(&self, service: ServiceId) -> RefMut<'_, SlotsByNode> {
        RefMut::map(self.slots_by_node.borrow_mut(), |by_service| {
            by_service.entry(service).or_insert_with(|| {
                let mut slots = SlotsByNode::new();
                for task in self.state.tasks_of_service(service) {
                    if let Some(node) = task.node_id
                        && may_have_written(task)
                        && task.desired_state < TaskState::Remove
                    {
                        self.add_user(&mut slots, task, node);
                    }
                }
                slots
            })
        })
    }

    fn add_user(&self, slots: &mut SlotsByNode, task: &Task, node: NodeId) {
        for mount in named_volumes(&task.spec) {
            let name = Claim::new(task, mount).name;
            let holder = self.follow_moves(task, &name).unwrap_or(node);
            slots.entry(holder).or_default().entry(name).or_default().insert(task.slot);
        }
        for mount in written_binds(&task.spec) {
            let by_source = slots.entry(node).or_default();
            by_source.entry(mount.source.clone()).or_default().insert(task.slot);
        }
    }

    /// Notes an assignment that is not stored yet, so that no other slot takes the same copy.
    pub fn assign(&mut self, task: &Task, node: NodeId) {
        if has_volumes(&task.spec) || written_binds(&task.spec).next().is_some() {
            self.add_user(&mut self.slots_by_node(task.service_id), task, node);
        }
    }

    /// The slots that a service has, also if their tasks wait or have failed.
    #[must_use]
    pub fn slots(&self, service: &Service) -> BTreeSet<u64> {
        let tasks = self.state.tasks_of_service(service.id);
        tasks.filter(|task| task.desired_state < TaskState::Remove).map(|task| task.slot).collect()
    }

    /// The task that will next need a node in a slot, with the present spec of its service.
    #[must_use]
    pub fn next_task(&self, service: &Service, slot: u64) -> Task {
        let mut task = future_task(service, slot);
        if let Some(waiting) = self.latest_task(service.id, slot, is_waiting) {
            task.meta = waiting.meta;
        }
        task
    }

    /// The node that has or had the valid copy of a slot's saved volume. It may have been removed.
    #[must_use]
    pub fn holder(&self, subject: Subject, name: &str) -> Option<NodeId> {
        let is_named =
            |mount: &Mount, task: &Task| fixed_name(mount, task).as_deref() == Some(name);
        let user = self.latest_task(subject.service?, subject.slot, |task| {
            may_have_written(task) && saved_mounts(&task.spec).any(|mount| is_named(mount, task))
        });
        if let Some(task) = user {
            return self.follow_moves(task, name);
        }
        let task = self.next_task(self.state.service(subject.service?)?, subject.slot);
        let mount = saved_mounts(&task.spec).find(|mount| is_named(mount, &task));
        let mut copies = mount.and_then(|mount| self.locate(&Claim::new(&task, mount)).ok());
        // The next task would prefer these, too.
        if let Some(copies) = &mut copies
            && copies.len() > 1
        {
            copies.retain(|copy| copy.state.has_data());
        }
        match copies.as_deref() {
            Some([only]) => Some(only.node),
            _ => self.state.backup_record(subject)?.result.node,
        }
    }

    /// The slots of a service that have data in local volumes, that with the oldest data first.
    ///
    /// New slots get the lowest free numbers, so a lower slot counts as older, unless its stored
    /// tasks prove that it has filled a gap later.
    #[must_use]
    pub fn slots_by_age(&self, service: &Service) -> Vec<u64> {
        // One update can both rename a volume and scale down, and its rollback needs the old data.
        let specs = service.previous_spec.iter().chain([&service.spec]);
        let lasting = specs.flat_map(|spec| lasting_volumes(&spec.task));
        let mounts: Vec<_> = lasting.filter(|mount| !mount.read_only).collect();
        if mounts.is_empty() {
            return vec![];
        }
        let default_limit = ClusterSpec::default().task_history_limit;
        let limit =
            self.state.cluster().map_or(default_limit, |cluster| cluster.spec.task_history_limit);
        let mut histories: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for task in self.state.tasks_of_service(service.id) {
            if task.desired_state < TaskState::Remove {
                histories.entry(task.slot).or_default().push(task.meta.creation());
            }
        }
        let mut ages = vec![];
        let mut earliest = future_task(service, 0).meta.creation();
        for (slot, times) in histories.into_iter().rev() {
            let Some(&first) = times.iter().min() else { continue };
            // A negative limit keeps all tasks.
            let may_lack_tasks = usize::try_from(limit).is_ok_and(|limit| times.len() >= limit);
            let task = self.next_task(service, slot);
            if mounts.iter().any(|mount| self.has_own_data(&Claim::new(&task, mount))) {
                earliest = earliest.min(first);
                ages.push((if may_lack_tasks { earliest } else { first }, slot));
            }
        }
        ages.sort_unstable();
        ages.into_iter().map(|(_, slot)| slot).collect()
    }

    /// Data that a slot waits for counts, too.
    fn has_own_data(&self, claim: &Claim<'_>) -> bool {
        match self.last_use(claim) {
            Some((_, copy)) => !copy.is_shared(),
            None => !self.locate(claim).is_ok_and(|all| all.iter().all(|copy| copy.is_shared())),
        }
    }
}

/// Whether a task has, or may have had, a container. A rejected task has never seen its volumes.
pub(crate) fn may_have_written(task: &Task) -> bool {
    task.holds_resources() || task.status.container_status.is_some()
}

pub(crate) fn is_waiting(task: &Task) -> bool {
    task.is_runnable() && task.node_id.is_none()
}
