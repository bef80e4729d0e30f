//! The services that own a volume. Ownership follows from the specs, so it does not depend on a
//! running task. A service also owns the volumes of its previous spec, to which a rollback returns.

use std::collections::{BTreeMap, BTreeSet};

use store::volume_mounts;
use types::container_spec::Mount;
use types::stack::STACK_LABEL;
use types::volume::can_name;
use types::volume_move::MovePhase;
use types::volume_view::Owner;
use types::{Node, NodeId, Service, ServiceId, Task, TaskState};

use crate::mounts::{future_task, has_slot_in_name, lasting_volumes};
use crate::slots::may_have_written;
use crate::{Volumes, fixed_name, has_task_in_name, name_on};

impl<'s> Volumes<'s> {
    /// The services that own the volume with this name on a node, whether it exists or not.
    #[must_use]
    pub fn services_of(&self, name: &str, node: NodeId) -> Vec<&'s Service> {
        let mut services = self.possible_owners(name);
        services.retain(|service| {
            owned_mounts(service).any(|mount| self.can_mount(service, mount, name, node))
        });
        services
    }

    /// The owners of each volume of a node that has any, also if a move is just bringing it.
    #[must_use]
    pub fn owners_on(&self, node: &Node) -> BTreeMap<String, Vec<Owner>> {
        let mut users = self.users_on(node);
        for name in self.state.node(node.id).into_iter().flat_map(|node| self.names_on(node)) {
            users.entry(name.to_owned()).or_default();
        }
        let owned = users.into_iter().filter_map(|(name, tasks)| {
            let mut owners = self.owners_without_slots(&name, node.id);
            for task in tasks.iter().filter(|task| task.desired_state < TaskState::Remove) {
                // A task can outlast two updates of its service.
                if let Some(service) = self.state.service(task.service_id)
                    && (task.holds_resources() || owners.contains_key(&service.id))
                {
                    let entry = owners.entry(service.id).or_insert_with(|| owner(service));
                    entry.slots.insert(task.slot);
                }
            }
            (!owners.is_empty()).then(|| (name, owners.into_values().collect()))
        });
        owned.collect()
    }

    pub(crate) fn owners_without_slots(
        &self,
        name: &str,
        node: NodeId,
    ) -> BTreeMap<ServiceId, Owner> {
        let services = self.services_of(name, node).into_iter();
        services.map(|service| (service.id, owner(service))).collect()
    }

    /// The mounts with which new tasks would need this volume of a node, and their services.
    pub fn needs(
        &self,
        name: &str,
        node: NodeId,
    ) -> impl Iterator<Item = (&'s Service, &'s Mount)> {
        let mounts = self.possible_owners(name).into_iter().flat_map(|service| {
            // Until a deployment has ended, tasks can get either spec.
            let previous = service.previous_spec.iter().filter(|_| service.is_changing());
            let specs = previous.chain([&service.spec]);
            specs.flat_map(|spec| lasting_volumes(&spec.task)).map(move |mount| (service, mount))
        });
        mounts.filter(move |(service, mount)| self.can_mount(service, mount, name, node))
    }

    /// The present and earlier tasks of services whose data is on a node, by their volumes.
    pub(crate) fn users_on(&self, node: &Node) -> BTreeMap<String, Vec<&'s Task>> {
        let state = self.state;
        let moves = state.volume_moves().iter();
        let arrivals =
            moves.filter(|moving| moving.to == node.id && moving.phase == MovePhase::Switched);
        let moved = arrivals.flat_map(|moving| &moving.tasks).filter_map(|id| state.task(*id));
        let tasks = state.tasks_on_node(node.id).chain(moved);
        let mut users: BTreeMap<String, Vec<&Task>> = BTreeMap::new();
        for task in tasks.filter(|task| !task.is_local() && may_have_written(task)) {
            for name in volume_mounts(&task.spec).filter_map(|mount| name_on(node, mount, task)) {
                if self.follow_moves(task, &name) == Some(node.id) {
                    users.entry(name).or_default().push(task);
                }
            }
        }
        users
    }

    /// At least the owners of a name on all nodes, ordered by ID.
    #[must_use]
    pub fn possible_owners(&self, name: &str) -> Vec<&'s Service> {
        let literal = self.state.services_with_volume(name);
        let all = literal.chain(self.state.services_with_volume_template(name));
        let mut services: Vec<&Service> = all.map(|service| &**service).collect();
        services.sort_by_key(|service| service.id);
        services.dedup_by_key(|service| service.id);
        services
    }

    /// Whether the source of a mount expands to this name in any slot of a service.
    fn can_mount(&self, service: &Service, mount: &Mount, name: &str, node: NodeId) -> bool {
        if !can_name(&mount.source, name) {
            return false;
        }
        let has_name = |slot| {
            let task = future_task(service, slot);
            match self.state.node(node) {
                Some(node) => name_on(node, mount, &task).as_deref() == Some(name),
                // The values of a removed node are unknown.
                None => fixed_name(mount, &task).is_none_or(|fixed| fixed == name),
            }
        };
        if service.spec.mode.is_global() || !has_slot_in_name(mount) {
            return mount.source == name || has_name(0);
        }
        numbers_in(name).into_iter().any(has_name)
    }
}

pub(crate) fn owner(service: &Service) -> Owner {
    Owner {
        service: service.id,
        service_name: service.spec.name.clone(),
        stack: service.spec.labels.get(STACK_LABEL).cloned(),
        slots: BTreeSet::new(),
    }
}

fn owned_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    let specs = service.previous_spec.iter().chain([&service.spec]);
    specs.flat_map(|spec| volume_mounts(&spec.task)).filter(|mount| !has_task_in_name(mount))
}

/// Each number that adjacent digits of a name form: 1, 2 and 12 for `db12`.
fn numbers_in(name: &str) -> BTreeSet<u64> {
    let from = |start: usize| {
        (start + 1..=name.len()).map_while(move |end| name.get(start..end)?.parse::<u64>().ok())
    };
    (0..name.len()).flat_map(from).filter(|number| *number > 0).collect()
}
