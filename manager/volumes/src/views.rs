//! Lists volumes with their states and owners, for users and for findings.

use std::collections::BTreeMap;

use store::volume_mounts;
use types::backup::Subject;
use types::node::NodeState;
use types::volume::can_name;
use types::volume_view::{VolumeState, VolumeView};
use types::{NodeId, Service, Task};

use crate::mounts::lasting_volumes;
use crate::owners::owner;
use crate::slots::Claim;
use crate::{Obstacle, VolumeCopy, Volumes, is_evicted, name_on};

/// By name and node.
type Views = BTreeMap<(String, Option<NodeId>), VolumeView>;

impl Volumes<'_> {
    /// All copies, and the volumes of slots that are on no node, ordered by name and node.
    #[must_use]
    pub fn views(&self) -> Vec<VolumeView> {
        let mut views = Views::new();
        for name in self.names() {
            for copy in self.copies(name) {
                let owners = self.owners_without_slots(name, copy.node).into_values().collect();
                let view = VolumeView { owners, ..self.view(name, copy) };
                views.insert((view.name.clone(), view.node), view);
            }
        }
        for service in self.state.services() {
            self.add_slots(service, &mut views);
        }
        let mut list: Vec<_> = views.into_values().collect();
        for copies in list.chunk_by_mut(|left, right| left.name == right.name) {
            self.note_former_nodes(copies);
        }
        list
    }

    /// Relates the unused copies of one name to awaited ones with the same hostname. A machine gets
    /// a new node ID when it joins again, but a hostname proves nothing, so a user has to decide.
    fn note_former_nodes(&self, copies: &mut [VolumeView]) {
        let is_gone = |view: &VolumeView| {
            let node = view.node.and_then(|id| self.state.node(id));
            node.is_none_or(|node| node.status.state == NodeState::Down)
        };
        // The slot 0 is that of a global service, which never waits for another node.
        let has_slot = |view: &VolumeView| {
            view.owners.iter().flat_map(|owner| &owner.slots).any(|slot| *slot > 0)
        };
        let awaited: BTreeMap<String, NodeId> = copies
            .iter()
            .filter(|view| is_gone(view) && has_slot(view) && !view.is_shared)
            .filter_map(|view| view.hostname.clone().zip(view.node))
            .collect();
        for view in copies {
            if view.state == VolumeState::Present && !is_gone(view) && !has_slot(view) {
                view.former_node =
                    view.hostname.as_ref().and_then(|name| awaited.get(name)).copied();
            }
        }
    }

    /// The volumes that the slots of a service use or wait for, with this service as their only
    /// owner. A service that is scaled to 0 counts with its first slot.
    #[must_use]
    pub fn views_of(&self, service: &Service) -> Vec<VolumeView> {
        let mut views = Views::new();
        self.add_slots(service, &mut views);
        views.into_values().collect()
    }

    fn add_slots(&self, service: &Service, views: &mut Views) {
        let mut specs = service.previous_spec.iter().chain([&service.spec]);
        if specs.all(|spec| volume_mounts(&spec.task).next().is_none()) {
            return;
        }
        let mut by_slot: BTreeMap<u64, Vec<VolumeView>> = BTreeMap::new();
        for task in self.state.tasks_of_service(service.id) {
            if task.is_runnable() && !is_evicted(self.state, task) {
                by_slot.entry(task.slot).or_default().extend(self.mounted_by(task));
            }
        }
        if !service.spec.mode.is_global() {
            let slots = self.slots(service);
            for slot in slots.is_empty().then_some(1).into_iter().chain(slots) {
                let task = self.next_task(service, slot);
                let found = by_slot.entry(slot).or_default();
                for claim in lasting_volumes(&task.spec).map(|mount| Claim::new(&task, mount)) {
                    if !found.iter().any(|view| can_name(&claim.name, &view.name)) {
                        found.extend(self.awaited_by(&claim));
                    }
                }
            }
        }
        for (slot, found) in by_slot {
            let record = self.state.backup_record(Subject { service: Some(service.id), slot });
            for new in found {
                let view = views.entry((new.name.clone(), new.node)).or_insert(new);
                let saved = record.filter(|record| {
                    record.has_snapshot() && record.result.volumes.contains(&view.name)
                });
                view.saved_at = view.saved_at.max(saved.map(|record| record.result.saved_at));
                let index = view.owners.partition_point(|known| known.service < service.id);
                if view.owners.get(index).is_none_or(|known| known.service != service.id) {
                    view.owners.insert(index, owner(service));
                }
                view.owners[index].slots.insert(slot);
            }
        }
    }

    /// The volumes of a task that has a node.
    fn mounted_by(&self, task: &Task) -> Vec<VolumeView> {
        let Some(node) = task.node_id.and_then(|id| self.state.node(id)) else { return vec![] };
        let views = volume_mounts(&task.spec).filter_map(|mount| {
            let name = name_on(node, mount, task)?;
            let mut view = self.view(&name, self.copy(&name, node.id));
            // The list of a node lacks its newest volumes, and those beyond its limit.
            if view.state == VolumeState::New {
                task.status.container_status.as_ref()?;
                view.state = VolumeState::Present;
                view.is_shared = mount.volume.driver_config.binds_to_node() == Some(false);
                view.is_tmpfs = mount.volume.driver_config.is_tmpfs();
            }
            Some(view)
        });
        views.collect()
    }

    fn awaited_by(&self, claim: &Claim<'_>) -> Vec<VolumeView> {
        let name = &claim.name;
        let copies = match self.locate(claim) {
            Ok(copies) if copies.is_empty() => return vec![nowhere(name, VolumeState::New)],
            Ok(copies) => copies,
            Err(Obstacle::OnlyBackup { .. }) => return vec![nowhere(name, VolumeState::Lost)],
            Err(Obstacle::LeftSinceBackup { .. }) => {
                let expected = self.last_use(claim).map(|(_, copy)| copy);
                Vec::from_iter(
                    expected.map(|copy| VolumeCopy { state: VolumeState::Missing, ..copy }),
                )
            }
            // Until a user selects a copy, none belongs to the slot.
            Err(_) => vec![],
        };
        let views = copies.into_iter().filter_map(|copy| {
            let expanded = match self.state.node(copy.node) {
                Some(node) => name_on(node, claim.mount, claim.task)?,
                None => {
                    self.lost_on(copy.node).find(|lost| can_name(name, &lost.name))?.name.clone()
                }
            };
            Some(self.view(&expanded, copy))
        });
        views.collect()
    }

    fn view(&self, name: &str, copy: VolumeCopy<'_>) -> VolumeView {
        let of_removed_node = || self.lost_on(copy.node).next().map(|lost| lost.hostname.clone());
        VolumeView {
            node: Some(copy.node),
            hostname: self
                .state
                .node(copy.node)
                .map(|node| node.hostname())
                .or_else(of_removed_node),
            is_shared: copy.is_shared(),
            is_tmpfs: copy.report.is_some_and(|report| report.is_tmpfs),
            imported_at: copy.imported_at(),
            ..nowhere(name, copy.state)
        }
    }
}

fn nowhere(name: &str, state: VolumeState) -> VolumeView {
    VolumeView {
        name: name.to_owned(),
        node: None,
        hostname: None,
        state,
        is_shared: false,
        is_tmpfs: false,
        former_node: None,
        imported_at: None,
        saved_at: None,
        owners: vec![],
    }
}
