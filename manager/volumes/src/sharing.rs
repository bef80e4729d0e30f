//! A source of data is created once. A slot without a copy of its own joins the other users of the
//! volume, unless its placement asks for a copy on each node. No task creates an external volume.

use std::collections::BTreeSet;

use types::node::NodeState;
use types::stack::STACK_LABEL;
use types::volume::DriverConfig;
use types::volume_view::VolumeState;
use types::{NodeId, Service, Task};

use crate::copies::{may_be_truncated, reports};
use crate::mounts::is_directory;
use crate::slots::Claim;
use crate::{
    Obstacle, VolumeCopy, Volumes, asks_to_spread, has_node_in_name, has_slot_in_name,
    has_task_in_name, runs_on_one_node,
};

impl<'s> Volumes<'s> {
    /// The copies that other slots or services use, or are about to create.
    pub(crate) fn copies_to_join(&self, claim: &Claim<'_>) -> Vec<VolumeCopy<'s>> {
        let Claim { task, mount, name } = claim;
        let is_of_slot = has_slot_in_name(mount);
        let joins = |own: &&Service| shares_copy(own) || (is_of_slot && !own.spec.mode.is_global());
        let Some(own) = self.state.service(task.service_id).map(AsRef::as_ref).filter(joins) else {
            return vec![];
        };
        if !is_directory(mount) || has_task_in_name(mount) || has_node_in_name(mount) {
            return vec![];
        }
        let mut copies = self.copies(name);
        if !copies.is_empty() {
            return copies;
        }
        // The scheduler selects the node of a group, with regard to all of its members.
        let mut users = self.possible_owners(name);
        users.retain(|user| !(runs_on_one_node(&own.spec) && runs_on_one_node(&user.spec)));
        let nodes = users.into_iter().flat_map(|user| self.nodes_of_users(user, name, task));
        for node in BTreeSet::from_iter(nodes) {
            copies.push(VolumeCopy { state: VolumeState::Present, ..self.copy(name, node) });
        }
        copies.retain(|copy| self.is_allowed(task, *copy));
        copies
    }

    /// The ready nodes on which tasks of `user` have a source, except for the slot of `task`.
    pub(crate) fn nodes_of_users(&self, user: &Service, source: &str, task: &Task) -> Vec<NodeId> {
        let is_other = |slot: &u64| (user.id, *slot) != (task.service_id, task.slot);
        let is_ready = |id: &NodeId| {
            self.state.node(*id).is_some_and(|node| node.status.state == NodeState::Ready)
        };
        let slots = self.slots_by_node(user.id);
        let used = slots.iter().filter(|(_, by_source)| {
            by_source.get(source).is_some_and(|slots| slots.iter().any(is_other))
        });
        let mut nodes = Vec::from_iter(used.map(|(node, _)| *node).filter(is_ready));
        nodes.sort_unstable();
        nodes
    }

    /// Fails if a stack declares the volume as external. Clients give all other volumes of a stack
    /// its label.
    pub(crate) fn check_not_external(&self, claim: &Claim<'_>) -> Result<(), Obstacle> {
        let Claim { task, mount, name } = claim;
        let is_external = task.spec.container.labels.contains_key(STACK_LABEL)
            && !mount.volume.labels.contains_key(STACK_LABEL)
            && mount.volume.driver_config == DriverConfig::default()
            && !has_node_in_name(mount);
        if is_external && !self.state.nodes().any(|node| may_be_truncated(reports(node))) {
            return Err(Obstacle::External { volume: name.clone() });
        }
        Ok(())
    }

    /// Whether a user has removed this volume by its name, and the node has had none since.
    pub(crate) fn is_given_up_on(&self, node: NodeId, name: &str) -> bool {
        let description = self.state.node(node).and_then(|node| node.description.as_ref());
        description.is_some_and(|known| known.given_up_volumes.iter().any(|own| own == name))
    }
}

/// Whether the tasks of a service are meant to see the same files under the same name.
pub(crate) fn shares_copy(service: &Service) -> bool {
    !service.spec.mode.is_global() && !asks_to_spread(&service.spec.task)
}
