//! Moves a whole stack with Compose's rules to one node.
//!
//! The volumes that the stack has on a source node go in one ordinary move, which the stack's record
//! names. The transaction of its switch also ties the stack's paths to the target, and stops its other
//! tasks on the source. So a canceled move changes nothing. Without volumes, the move is stored as
//! one that has already switched. Paths are never copied: the client checks that the target has them.

use std::collections::BTreeSet;

use store::State;
use types::constraint::all_match;
use types::container_spec::clean_path;
use types::stack::home::{Access, NodePath, node_paths};
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Service, Stack, Task, Timestamp};
use volumes::{Volumes, hostname, is_data_bind, runs_on_one_node};

use super::nodes::new_move;
use super::start::{Bundle, best_target, check_can_move_volumes, check_room, volumes_of};
use crate::stops::awaits_migration;

/// The parts of a stack that have yet to reach a node.
pub struct StackMove<'s> {
    state: &'s State,
    record: &'s Stack,
    target: &'s Node,
    /// The services that move.
    members: Vec<&'s Service>,
    /// The services that their constraints keep from the target.
    pub excluded: Vec<&'s Service>,
    /// The members of sets, which stay spread.
    pub spread: Vec<&'s Service>,
}

impl<'s> StackMove<'s> {
    /// Replicas without data and the members of sets are no part of it.
    #[must_use]
    pub fn new(state: &'s State, record: &'s Stack, target: &'s Node) -> Self {
        let services = state.services_of_stack(&record.name).map(|service| &**service);
        let mut all = Vec::from_iter(services.filter(|service| {
            service.spec.task.rules().prefers_one_node()
                && (runs_on_one_node(&service.spec)
                    || record.home.readers.contains_key(&service.spec.name))
        }));
        let mut spread = all.clone();
        state.remove_spread_sets(&mut all);
        spread.retain(|service| all.iter().all(|other| other.id != service.id));
        let (members, excluded) = all
            .into_iter()
            .partition(|service| all_match(&service.spec.task.placement.constraints, target));
        Self { state, record, target, members, excluded, spread }
    }

    /// The other nodes that have tasks, volumes or paths of the moving services.
    #[must_use]
    pub fn sources(&self) -> BTreeSet<NodeId> {
        let model = Volumes::new(self.state);
        let mut nodes = BTreeSet::from_iter(self.tasks().filter_map(|task| task.node_id));
        for member in &self.members {
            nodes.extend(model.data_of(member).into_iter().map(|(_, node)| node));
            nodes.extend(model.node_of_paths(member));
        }
        nodes.remove(&self.target.id);
        nodes.retain(|id| {
            self.tasks().any(|task| task.node_id == Some(*id))
                || self.members.iter().any(|member| model.node_of_paths(member) == Some(*id))
                || !self.volumes_on(*id).is_empty()
        });
        nodes
    }

    /// The paths and devices that the target must have, each with the node that has it now.
    #[must_use]
    pub fn paths(&self) -> BTreeSet<(NodePath, NodeId)> {
        let model = Volumes::new(self.state);
        let mut found = BTreeSet::new();
        for member in &self.members {
            let mut tasks = self.tasks().filter(|task| task.service_id == member.id);
            let node = model.node_of_paths(member).or_else(|| tasks.find_map(|task| task.node_id));
            let Some(node) = node.filter(|node| *node != self.target.id) else { continue };
            let container = &member.spec.task.container;
            found.extend(node_paths(container).map(|used| (used, node)));
            // A service can also keep its data below a path of the system.
            let written = container.mounts.iter().filter(|mount| !mount.read_only);
            found.extend(written.filter(|mount| is_data_bind(mount)).map(|mount| {
                let path = clean_path(&mount.source);
                let is_created = mount.bind.create_mountpoint;
                (NodePath { path, access: Access::Write, is_created }, node)
            }));
        }
        found
    }

    /// The move of everything on one source, and the record to store with it. The move is a stored
    /// one if it has begun already.
    ///
    /// # Errors
    /// Names the obstacle for the user.
    pub fn plan(
        &self,
        from: NodeId,
        id: u64,
        now: Timestamp,
    ) -> Result<(VolumeMove, Stack), String> {
        let state = self.state;
        let to = self.target.id;
        let mut open = state.volume_moves().iter().filter(|moving| !moving.phase.is_decided());
        if let Some(begun) = open.find(|moving| Some(moving.id) == self.record.home.move_id) {
            if (begun.from, begun.to) == (from, to) {
                return Ok((begun.clone(), self.record.clone()));
            }
            let name = hostname(state, begun.to);
            return Err(format!("its move to node {name} has not ended: try again later"));
        }
        if let Some(task) = self.tasks().find(|task| awaits_migration(state, task)) {
            return Err(format!("migration {} is running: wait for its end", task.service_name));
        }
        let volumes = self.volumes_on(from);
        let mut bundle = match state.node(from).filter(|_| !volumes.is_empty()) {
            Some(source) => {
                check_can_move_volumes(source)?;
                Bundle::of(state, source, volumes)?
            }
            None => Bundle::without_volumes(from),
        };
        let model = Volumes::new(state);
        let is_moving = |name: &&String| model.open_moves_of(name, from).next().is_some();
        if let Some(name) = bundle.volumes.iter().find(is_moving) {
            return Err(format!("the move of volume {name} has not ended: try again later"));
        }
        bundle.add_stack(&self.members);
        best_target(state, &bundle, Some(to))?;
        check_room(state)?;
        let mut moving = new_move(id, bundle.volumes, from, to, now);
        if moving.volumes.is_empty() {
            moving.phase = MovePhase::Switched;
            moving.pending.clear();
            let record = self.switch(&mut moving);
            return Ok((moving, record));
        }
        let mut record = self.record.clone();
        record.home.move_id = Some(id);
        Ok((moving, record))
    }

    /// The stack that follows a move of volumes.
    pub(super) fn of_move(state: &'s State, moving: &VolumeMove) -> Option<Self> {
        let record = state.stacks().find(|record| record.home.move_id == Some(moving.id))?;
        Some(Self::new(state, record, state.node(moving.to)?))
    }

    #[must_use]
    pub fn members(&self) -> &[&'s Service] {
        &self.members
    }

    /// Adds the remaining tasks on the source to a move that switches. Returns the stack's new record.
    pub(super) fn switch(&self, moving: &mut VolumeMove) -> Stack {
        let left = self.tasks().filter(|task| task.node_id == Some(moving.from));
        moving.tasks.extend(left.map(|task| task.id));
        let model = Volumes::new(self.state);
        let follow = |node| if node == moving.from { moving.to } else { node };
        let mut record = self.record.clone();
        record.home.node = Some(moving.to);
        record.home.move_id = None;
        record.home.since = self.state.version();
        for member in &self.members {
            let task = &member.spec.task;
            // The record must be exact for every member, because it now outweighs their tasks.
            let present = model.node_of_paths(member).map(follow);
            for mount in &task.container.mounts {
                let Some(Some(node)) = record.sources.get_mut(&mount.source) else { continue };
                *node = present.filter(|_| is_data_bind(mount)).unwrap_or(follow(*node));
            }
            if let Some(node) = record.home.readers.get_mut(&member.spec.name) {
                *node = follow(*node);
            }
        }
        record
    }

    /// The tasks that have to stop. A job finishes its run where it is.
    fn tasks(&self) -> impl Iterator<Item = &'s Task> {
        let tasks = self.members.iter().flat_map(|member| self.state.tasks_of_service(member.id));
        let active = tasks.filter(|task| task.is_runnable() && task.holds_resources());
        active.filter(|task| task.job_iteration.is_none()).map(|task| &**task)
    }

    /// Another node can have an outdated volume with the same name, which no task would use.
    fn volumes_on(&self, node: NodeId) -> BTreeSet<String> {
        let model = Volumes::new(self.state);
        let mut owners = self.members.clone();
        owners.retain(|member| {
            model.placement_of_member(member, None).is_none_or(|placement| {
                placement.nodes.is_empty() || placement.nodes.contains(&node)
            })
        });
        self.state.node(node).map(|node| volumes_of(self.state, node, &owners)).unwrap_or_default()
    }
}
