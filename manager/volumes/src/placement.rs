//! Where a task can start, so that it finds the data of all its volumes.

use std::collections::BTreeSet;

use types::cluster::{LostVolume, missing_volume_remedy};
use types::container_spec::Mount;
use types::node::NodeState;
use types::update::UpdateOrder;
use types::volume::can_name;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Service, Task, TaskState};

use crate::mounts::is_directory;
use crate::slots::Claim;
use crate::{
    Effect, Event, Obstacle, Volumes, fixed_name, has_volumes, hostname, name_on, named_volumes,
};

/// The nodes to which its volumes restrict a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The volumes that already exist.
    pub volumes: Vec<String>,
    /// The nodes that have all of them. They may be down, drained or removed.
    pub nodes: BTreeSet<NodeId>,
    /// Those of the volumes that are on removed nodes.
    pub lost: Vec<LostVolume>,
    /// The reason why `nodes` lacks a node that has or had the volumes.
    pub obstacle: Option<Obstacle>,
}

impl From<Obstacle> for Placement {
    fn from(obstacle: Obstacle) -> Self {
        Self { obstacle: Some(obstacle), ..Self::default() }
    }
}

impl Placement {
    /// The placement for the volumes of both.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.nodes.retain(|node| other.nodes.contains(node));
        self.volumes.extend(other.volumes);
        self.lost.extend(other.lost);
        self.obstacle = self.obstacle.or(other.obstacle);
        self
    }
}

impl Volumes<'_> {
    /// The nodes on which a task finds its data. `None` if it can run on any node.
    #[must_use]
    pub fn placement(&self, task: &Task) -> Option<Placement> {
        let by_data = self.with_recorded_nodes(task, self.placement_by_volumes(task));
        let mut found =
            by_data.into_iter().chain(self.saved_path_placement(task)).reduce(Placement::and);
        for node in self.open_moves().iter().flat_map(|moving| [moving.from, moving.to]) {
            if let Some(obstacle) = self.path_restore_on(node, task) {
                self.exclude(&mut found, node, obstacle);
            }
        }
        found
    }

    fn placement_by_volumes(&self, task: &Task) -> Option<Placement> {
        if !has_volumes(&task.spec) {
            return None;
        }
        let restoring = self.open_moves().iter().find(|moving| {
            let subject = moving.restore.as_ref().map(|restore| restore.subject);
            subject == Some(task.backup_subject()) && moving.phase == MovePhase::Stopping
        });
        if let Some(moving) = restoring {
            return Some(Obstacle::Restoring { target: hostname(self.state, moving.to) }.into());
        }
        let of_mounts = named_volumes(&task.spec).filter_map(|mount| {
            self.place(&Claim::new(task, mount)).unwrap_or_else(|obstacle| Some(obstacle.into()))
        });
        let mut found = of_mounts.reduce(Placement::and);
        // A missing copy also keeps away the tasks of other slots, which would create an empty one.
        for node in self.state.nodes() {
            if let Some(obstacle) = self.obstacle_on(node, task) {
                self.exclude(&mut found, node.id, obstacle);
            }
        }
        found
    }

    fn exclude(&self, placement: &mut Option<Placement>, node: NodeId, obstacle: Obstacle) {
        let allowed = placement.get_or_insert_with(|| Placement {
            nodes: self.state.nodes().map(|node| node.id).collect(),
            ..Placement::default()
        });
        if allowed.nodes.remove(&node) {
            allowed.obstacle = Some(obstacle);
        }
    }

    fn place(&self, claim: &Claim<'_>) -> Result<Option<Placement>, Obstacle> {
        let name = &claim.name;
        let copies = self.locate(claim)?;
        let switch_on = |is_candidate: &dyn Fn(NodeId) -> bool| {
            let switching = self.open_moves().iter().find(|moving| {
                moving.volumes.contains(name) && locked_node(moving).is_some_and(is_candidate)
            });
            switching.map_or(Ok(()), |moving| {
                let target = hostname(self.state, moving.to);
                Err(match moving.return_order() {
                    Some(_) => Obstacle::Restoring { target },
                    None => Obstacle::Moving { volume: name.clone(), target },
                })
            })
        };
        if copies.is_empty() {
            // The task could get any node, also one on which a move has locked this name.
            return switch_on(&|_| true).map(|()| None);
        }
        let mut found = Placement { volumes: vec![name.clone()], ..Placement::default() };
        for copy in copies {
            // A restore also locks a copy that its node no longer lists, and would evict each new task.
            switch_on(&|node| node == copy.node)?;
            // A removed node takes no task, and the caller excludes one that misses the volume.
            if Event::Start.effect(copy.state) == Effect::Wait {
                let lost = self.lost_on(copy.node).filter(|lost| can_name(name, &lost.name));
                found.lost.extend(lost.cloned());
            }
            found.nodes.insert(copy.node);
        }
        Ok(Some(found))
    }

    /// The reason why a task must not start on a node, which would create an empty volume for it,
    /// or is replacing one of its paths.
    #[must_use]
    pub fn obstacle_on(&self, node: &Node, task: &Task) -> Option<Obstacle> {
        let is_missing =
            |name: &String| Event::Start.effect(self.state(name, node.id)) == Effect::Wait;
        missing_obstacle(node, task, is_missing).or_else(|| self.path_restore_on(node.id, task))
    }

    /// The reason to wait if a task of another slot or service still has to release a volume of
    /// this one. This happens when a service has replaced another, or was scaled down and up again.
    #[must_use]
    pub fn leaving_user(&self, task: &Task) -> Option<Obstacle> {
        let state = self.state;
        let service = state.service(task.service_id)?;
        if service.spec.update_config.order == UpdateOrder::StartFirst {
            return None;
        }
        named_volumes(&task.spec).find_map(|mount| {
            let volume = fixed_name(mount, task)?;
            let candidates = self.copies(&volume).into_iter();
            let mut nodes = candidates.filter_map(|copy| state.node(copy.node)).filter(|node| {
                node.status.state != NodeState::Down && task.node_id.is_none_or(|id| id == node.id)
            });
            let is_leaving_volume = |node: &Node, other: &Task| {
                named_volumes(&other.spec).any(|used| {
                    self.is_leaving(other, used, service)
                        && name_on(node, used, other).as_ref() == Some(&volume)
                })
            };
            let other = nodes.find_map(|node| {
                state.tasks_on_node(node.id).find(|other| is_leaving_volume(node, other))
            })?;
            Some(Obstacle::InUse { volume, task: other.name() })
        })
    }

    /// Whether `other` is about to release the volume `used`, which a task of `waiting` needs.
    fn is_leaving(&self, other: &Task, used: &Mount, waiting: &Service) -> bool {
        if other.is_local() || !other.holds_resources() {
            return false;
        }
        let is_being_removed = other.desired_state >= TaskState::Remove;
        let Some(owner) = self.state.service(other.service_id).filter(|_| !is_being_removed) else {
            return true;
        };
        // A runnable task is only awaited if an update is about to replace it, which a trial or a
        // pause prevents. A service that is changing itself does not wait: both could wait forever.
        let awaits_update = owner.trial.is_none() && !owner.is_paused() && !waiting.is_changing();
        let is_still_mounted =
            named_volumes(&owner.spec.task).any(|mount| mount.source == used.source);
        owner.id != waiting.id && (awaits_update || !other.is_runnable()) && !is_still_mounted
    }
}

/// The node on which no task may mount the volumes of a move now: the source while its tasks stop,
/// and the target of a restore until it has given the volumes their names.
fn locked_node(moving: &VolumeMove) -> Option<NodeId> {
    let is_renaming = moving.restore.is_some() && moving.pending.contains(&moving.to);
    match moving.phase {
        MovePhase::Stopping => Some(moving.from),
        MovePhase::Switched => is_renaming.then_some(moving.to),
        MovePhase::Copying | MovePhase::Canceled => None,
    }
}

pub(crate) fn missing_obstacle(
    node: &Node,
    task: &Task,
    is_missing: impl Fn(&String) -> bool,
) -> Option<Obstacle> {
    // Each task asks all nodes, and hardly any of them misses a volume.
    if node.missing_volumes().is_empty() {
        return None;
    }
    let mounts = named_volumes(&task.spec).filter(|mount| is_directory(mount));
    let volume = mounts.filter_map(|mount| name_on(node, mount, task)).find(is_missing)?;
    let remedy = missing_volume_remedy(node, &volume);
    Some(Obstacle::Missing { volume, node: node.hostname(), remedy })
}
