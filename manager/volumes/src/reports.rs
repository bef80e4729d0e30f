//! Adds to each new description of a node what only the managers know: which volumes it should
//! have but lacks, and which slots use the others, with which layouts.
//!
//! For example, n2 has listed `db`, and returns with an empty list, because its disk is not mounted.
//! The stored description then names `db` as missing. That ends when n2 returns with the volume,
//! after an import, or after `swarmctl node abandon`. A new volume with the same name does not
//! count: a local container creates one just by mounting it.
//!
//! The slots and layouts stay with the data. They are kept while a volume is missing or a move has
//! locked it, and the target of a move or a restore takes them over from the source.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use store::{Action, State};
use types::node::{NODE_VOLUMES_MAX, NodeDescription, NodeImage, NodeVolume, SlotName};
use types::volume_layout::Layout;
use types::volume_move::{MovePhase, MoveReport, MoveStep, VolumeMove};
use types::volume_view::VolumeState;
use types::{Node, NodeId, Task, TaskState, TaskStatus, Timestamp};

use crate::copies::may_be_truncated;
use crate::mounts::{is_directory, lasting_volumes};
use crate::placement::missing_obstacle;
use crate::slots::{Claim, is_waiting};
use crate::{Effect, Event, Volumes, image_key, image_paths, keys_of_image, layout, name_on};

/// Maximum number of slots that are stored with a volume.
const LAST_SLOTS_MAX: usize = 8;
/// Maximum size of the layouts that are stored with one volume, and with all volumes of a node.
const VOLUME_LAYOUT_BYTES_MAX: usize = 16 << 10;
const NODE_LAYOUT_BYTES_MAX: usize = 256 << 10;

/// The occasion on which a node describes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The node has connected, and its daemon may have started on another disk.
    Registration,
    /// The connected node reports a change, so a volume that has disappeared was removed on
    /// purpose.
    Change,
}

/// Sets the missing volumes and the slots of each volume in the new description of a node, and
/// clears its `removed_volumes`, which managers do not store.
pub fn note_description(
    state: &State,
    stored: &Node,
    new: &mut NodeDescription,
    occasion: Occasion,
) {
    let volumes = Volumes::new(state);
    new.missing_volumes = volumes.missing_in(stored, new, occasion);
    new.removed_volumes.clear();
    new.unlisted_volumes = volumes.unlisted_in(stored, new);
    note_slots(&volumes, stored, new);
}

/// The node with the present slots of its volumes; `None` if these are stored already. A task that
/// starts on an existing volume causes no new description.
#[must_use]
pub fn with_noted_slots(state: &State, stored: &Node) -> Option<Node> {
    let mut node = stored.clone();
    note_slots(&Volumes::new(state), stored, node.description.as_mut()?);
    (node.description != stored.description).then_some(node)
}

fn note_slots(volumes: &Volumes<'_>, stored: &Node, new: &mut NodeDescription) {
    new.used_paths = crate::paths::used_paths(volumes.state, stored, new);
    for volume in &mut new.unlisted_volumes {
        if new.missing_volumes.contains(&volume.name) {
            volume.slots.retain(|slot| !volumes.uses_other_copy(slot, &volume.name, stored.id));
        }
    }
    if new.volumes.is_empty() {
        return;
    }
    let users = volumes.users_on(stored);
    let images: HashMap<_, _> = new
        .images
        .iter()
        .flat_map(|image| keys_of_image(image).map(move |key| (key, image)))
        .collect();
    let kept = new.unlisted_volumes.iter().flat_map(|volume| &volume.layouts);
    let mut free_bytes = NODE_LAYOUT_BYTES_MAX.saturating_sub(kept.map(stored_bytes).sum());
    for volume in &mut new.volumes {
        let tasks = users.get(&volume.name).map_or(&[][..], Vec::as_slice);
        let present = tasks
            .iter()
            .map(|task| SlotName { slot: task.slot, service: task.service_name.clone() });
        let restored = volumes.restored_slot(&volume.name, stored.id);
        let mut slots = Vec::from_iter(present.chain(restored).collect::<BTreeSet<_>>());
        let copy = volumes.copy(&volume.name, stored.id);
        // An import over the spare copy of a former slot is meant for the task that waits.
        let is_replaced = copy.notes.is_some_and(|notes| notes.imported_at < volume.imported_at)
            && volumes.arrival(&volume.name, stored.id).is_none()
            && volumes.is_awaited(&volume.name, stored.id);
        // A pruned volume returns from the trash with its notes.
        let returned =
            || stored_notes(stored, &volume.name).filter(|_| volume.imported_at.is_set());
        let notes = copy.notes.or_else(returned);
        for slot in notes.iter().flat_map(|notes| &notes.slots) {
            if !is_replaced && !slots.contains(slot) {
                slots.push(slot.clone());
            }
        }
        slots.retain(|slot| !volumes.uses_other_copy(slot, &volume.name, stored.id));
        slots.truncate(LAST_SLOTS_MAX);
        slots.sort();
        volume.slots = slots;
        let layouts = last_layouts(stored, volume, notes, tasks, &images);
        let bytes: usize = layouts.iter().map(stored_bytes).sum();
        volume.layouts.clear();
        if !volume.is_shared && bytes <= free_bytes.min(VOLUME_LAYOUT_BYTES_MAX) {
            free_bytes -= bytes;
            volume.layouts = layouts;
        }
    }
}

fn stored_notes<'n>(node: &'n Node, name: &str) -> Option<&'n NodeVolume> {
    let description = node.description.as_ref()?;
    description.volumes.iter().chain(&description.unlisted_volumes).find(|notes| notes.name == name)
}

/// For each service in the slots of a volume, the layouts of its latest task, or else the stored ones.
fn last_layouts(
    stored: &Node,
    volume: &NodeVolume,
    report: Option<&NodeVolume>,
    tasks: &[&Task],
    images: &HashMap<&str, &NodeImage>,
) -> Vec<Layout> {
    let mut layouts = vec![];
    for service in BTreeSet::from_iter(volume.slots.iter().map(|slot| &slot.service)) {
        let own = tasks.iter().filter(|task| task.service_name == *service);
        // The tasks of a removed slot vanish in any order, so an old one can be the last that is left.
        let latest = own
            .max_by_key(|task| (task.holds_resources(), task.meta.creation(), task.id))
            .filter(|task| task.holds_resources() || !has_layout(report, service));
        let Some(task) = latest else {
            let earlier = report.into_iter().flat_map(|report| &report.layouts);
            layouts.extend(earlier.filter(|known| known.service == *service).cloned());
            continue;
        };
        let container = &task.spec.container;
        let image = image_key(container).and_then(|key| images.get(key.as_str()).copied());
        let paths = image.map(|image| image_paths(&image.volumes, &image.data_variables));
        let written = lasting_volumes(&task.spec).filter(|mount| {
            !mount.read_only && name_on(stored, mount, task).as_ref() == Some(&volume.name)
        });
        layouts.extend(written.map(|mount| layout(service, container, mount, paths.as_ref())));
    }
    layouts
}

fn has_layout(report: Option<&NodeVolume>, service: &str) -> bool {
    report.is_some_and(|report| report.layouts.iter().any(|known| known.service == service))
}

pub(crate) fn stored_bytes(layout: &Layout) -> usize {
    const FRAMING_BYTES: usize = 4;
    let paths = layout.image.iter().chain([&layout.spec]).flat_map(|paths| {
        paths.mounts.iter().chain(paths.settings.keys()).chain(paths.settings.values())
    });
    let texts = paths.chain([&layout.service, &layout.target, &layout.subpath]);
    texts.map(|text| FRAMING_BYTES + text.len()).sum()
}

impl Volumes<'_> {
    /// The other nodes whose copies of a task's volumes still name its slot as a user.
    #[must_use]
    pub fn former_nodes(&self, task: &Task) -> Vec<NodeId> {
        let copies = lasting_volumes(&task.spec)
            .flat_map(|mount| self.copies(&Claim::new(task, mount).name));
        let named =
            copies.filter(|copy| copy.slots_of(&task.service_name).any(|slot| slot == task.slot));
        named.map(|copy| copy.node).filter(|node| Some(*node) != task.node_id).collect()
    }

    fn missing_in(&self, node: &Node, new: &NodeDescription, occasion: Occasion) -> Vec<String> {
        let is_registration = occasion == Occasion::Registration;
        let shows_absence = is_registration && !may_be_truncated(&new.volumes);
        let is_needed =
            |name: &str| self.needs(name, node.id).any(|(_, mount)| is_directory(mount));
        // Since the backup of recovered managers, a service can have got its data on another node.
        let is_outdated =
            is_registration && self.silent_since_recovery().any(|silent| silent.id == node.id);
        let mut missing = vec![];
        for (name, copy) in self.copies_on(node.id) {
            // One that was already listed while it was missing is a new, empty volume.
            let is_back = |report: &NodeVolume| {
                report.imported_at.is_set()
                    || (is_registration && !copy.is_listed())
                    || self.has_moved_back(name, node.id)
                    || (copy.state == VolumeState::Missing && !is_needed(name))
            };
            let is_removed = || {
                new.removed_volumes.iter().any(|removed| removed == name)
                    && !(is_outdated && is_needed(name))
            };
            let event = match new.volumes.iter().find(|report| report.name == name) {
                Some(report) => is_back(report).then_some(Event::Return),
                None => {
                    (shows_absence && !copy.is_shared() && !is_removed()).then_some(Event::Absence)
                }
            };
            let is_missing = match event.map(|event| event.effect(copy.state)) {
                Some(Effect::Miss) => true,
                Some(Effect::Verify) => !self.may_be_fenced(name, node.id, &new.volume_moves),
                Some(Effect::Recover) => false,
                _ => copy.state == VolumeState::Missing,
            };
            if is_missing {
                missing.push(name.to_owned());
            }
        }
        if missing.len() > NODE_VOLUMES_MAX {
            // Volumes that services need come first, and so survive the truncation.
            missing.sort_by_cached_key(|name| Reverse(is_needed(name)));
            missing.truncate(NODE_VOLUMES_MAX);
        }
        missing
    }

    /// The notes of the volumes that a new description lacks, because they are missing or moving.
    fn unlisted_in(&self, node: &Node, new: &NodeDescription) -> Vec<NodeVolume> {
        let moves = self.open_moves().iter().filter(|moving| moving.pending.contains(&node.id));
        let mut names: BTreeSet<_> =
            moves.flat_map(|moving| &moving.volumes).chain(&new.missing_volumes).collect();
        for volume in &new.volumes {
            names.remove(&volume.name);
        }
        // A target reports its progress before the switch, and so gets the notes of the source.
        let notes = |name: &String| {
            let undecided =
                self.open_moves_of(name, node.id).find(|moving| !moving.phase.is_decided());
            self.copy(name, undecided.map_or(node.id, |moving| moving.from)).notes
        };
        let pruned = new.pruned_volumes.iter().filter(|name| !names.contains(name));
        let of_pruned = pruned.filter_map(|name| stored_notes(node, name));
        names.iter().copied().filter_map(notes).chain(of_pruned).cloned().collect()
    }

    /// Whether a move has brought a volume to a node that only misses it because of an earlier move,
    /// which restored managers have forgotten.
    fn has_moved_back(&self, name: &str, node: NodeId) -> bool {
        self.arrival(name, node).is_some() && self.may_have_moved_unseen(name, node)
    }

    /// The move or restore that has switched to this node, until the node has confirmed it.
    fn arrival(&self, name: &str, node: NodeId) -> Option<&VolumeMove> {
        self.open_moves_of(name, node)
            .find(|moving| moving.to == node && moving.phase == MovePhase::Switched)
    }

    /// The slot whose snapshot has just become this copy. The slot may have been removed meanwhile.
    fn restored_slot(&self, name: &str, node: NodeId) -> Option<SlotName> {
        let moving = self.arrival(name, node).filter(|moving| moving.sender().is_none())?;
        let restore = moving.restore.as_ref()?;
        let service = &restore.service_name;
        // A restore can also bring the volumes of other services.
        let is_own = self.state.service_by_name(service).is_none()
            || self.services_of(name, node).iter().any(|owner| owner.spec.name == *service);
        is_own.then(|| SlotName { slot: restore.subject.slot, service: service.clone() })
    }

    fn is_awaited(&self, name: &str, node: NodeId) -> bool {
        self.needs(name, node).any(|(service, _)| {
            self.state.tasks_of_service(service.id).any(|task| is_waiting(task))
        })
    }

    /// Whether a node still takes part in a move of the volume. It does not list the volume while
    /// the move has fenced it. A node on an empty disk reports no move.
    ///
    /// A move that the managers have forgotten does not count, as after their recovery from a
    /// backup. Nothing else would say where the volume is, so a task could create an empty one.
    fn may_be_fenced(&self, name: &str, node: NodeId, reports: &[MoveReport]) -> bool {
        self.open_moves_of(name, node).any(|moving| {
            let report = reports.iter().find(|report| report.id == moving.id);
            (moving.restore.is_none() || moving.phase == MovePhase::Switched)
                && report.is_some_and(|report| report.step != MoveStep::Finished)
        })
    }

    /// Whether the last task of a slot had the volume with this name on another node.
    fn uses_other_copy(&self, slot: &SlotName, name: &str, node: NodeId) -> bool {
        let service = self.state.service_by_name(&slot.service);
        service.filter(|service| !service.spec.mode.is_global()).is_some_and(|service| {
            let task = self.next_task(service, slot.slot);
            let mut claims = lasting_volumes(&task.spec).map(|mount| Claim::new(&task, mount));
            let last_use =
                claims.find(|claim| claim.name == name).and_then(|claim| self.last_use(&claim));
            last_use.is_some_and(|(_, copy)| copy.node != node)
        })
    }
}

/// Rejects the starting tasks of services on a node that has returned without their volumes. `node`
/// has the new description, which is not stored yet.
#[must_use]
pub fn reject_without_volumes(state: &State, node: &Node, now: Timestamp) -> Vec<Action> {
    let starting = state.tasks_on_node(node.id).filter(|task| {
        !task.is_local() && (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
    });
    let reject = |task: &Task| {
        let obstacle = missing_obstacle(node, task, |name| node.missing_volumes().contains(name))?;
        let err = obstacle.to_string();
        let status =
            TaskStatus { state: TaskState::Rejected, timestamp: now, err, ..task.status.clone() };
        Some(Action::TaskStatus { task: task.id, status })
    };
    starting.filter_map(|task| reject(task)).collect()
}
