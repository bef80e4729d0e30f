//! The node to which absolute paths and devices tie a task.
//!
//! No node reports a path, so its data is where the last task has mounted it. Without such a task,
//! the record of a stack with Compose's rules has the node. For other services, the leader's notes
//! have it, and after the removal of the node, the list of lost volumes.

use std::collections::BTreeSet;
use std::path::Path;

use store::VolumeKey;
use types::constraint::all_match;
use types::container_spec::{Mount, clean_path};
use types::node::{Availability, NodeState};
use types::stack::home::node_paths;
use types::volume_move::MovePhase;
use types::{Node, NodeId, Service, Task};

use crate::sharing::shares_copy;
use crate::slots::may_have_written;
use crate::stacks::on_node;
use crate::{
    Obstacle, Placement, Volumes, asks_to_spread, hostname, runs_on_one_node, written_binds,
};

impl<'s> Volumes<'s> {
    /// The node to which its absolute paths or devices tie a service.
    #[must_use]
    pub fn node_of_paths(&self, service: &Service) -> Option<NodeId> {
        self.tie(&self.next_single_task(service))?.nodes.pop_first()
    }

    /// The absolute path or device that keeps a service away from a node.
    #[must_use]
    pub fn bind_outside(&self, service: &Service, node: NodeId) -> Option<String> {
        let mut tie = self.bind_placement(&self.next_single_task(service))?;
        tie.volumes.pop().filter(|_| !tie.nodes.contains(&node))
    }

    /// The paths of a node for which services without a record of their stack would wait.
    pub(crate) fn paths_needed_on(&self, node: &Node) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for service in self.state.services().filter(|service| !has_record(service)) {
            if written_binds(&service.spec.task).next().is_none() {
                continue;
            }
            for slot in self.slots(service).into_iter().chain([1]) {
                let written = self.written_path(service, &self.next_task(service, slot));
                paths.extend(written.filter(|(_, id)| *id == node.id).map(|(path, _)| path));
            }
        }
        paths
    }

    /// The nodes with a task's absolute paths and devices.
    pub(crate) fn bind_placement(&self, task: &Task) -> Option<Placement> {
        let shared = written_binds(&task.spec).filter_map(|mount| {
            let allowed = self.state.nodes().filter(|node| {
                has_shared(node, mount) && all_match(&task.spec.placement.constraints, node)
            });
            let nodes = BTreeSet::from_iter(allowed.map(|node| node.id));
            let volumes = vec![mount.source.clone()];
            (!nodes.is_empty()).then(|| Placement { volumes, nodes, ..Placement::default() })
        });
        self.tie(task).or_else(|| shared.reduce(Placement::and))
    }

    /// The one node that has a path or a device of a task. Only a constraint releases the task.
    fn tie(&self, task: &Task) -> Option<Placement> {
        let service = self.state.service(task.service_id)?;
        let constraints = &task.spec.placement.constraints;
        let (source, id) =
            self.written_path(service, task).or_else(|| self.read_path(service, task))?;
        let node = self.state.node(id);
        // The labels of a removed node are unknown, so a constraint must select its successor.
        let selects_one_node = || {
            let allowed = self.state.nodes().filter(|other| all_match(constraints, other));
            !constraints.is_empty() && allowed.count() == 1
        };
        if node.map_or_else(
            || has_record(service) && selects_one_node(),
            |node| !all_match(constraints, node),
        ) {
            return None;
        }
        let lost = Vec::from_iter(self.lost_on(id).filter(|lost| lost.name == source).cloned());
        let takes_tasks = node.is_some_and(|node| {
            node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
        });
        let obstacle = (!takes_tasks && lost.is_empty()).then(|| Obstacle::BindMount {
            source: source.clone(),
            node: hostname(self.state, id),
            rules: task.spec.rules(),
        });
        Some(Placement { obstacle, lost, ..on_node(source, id) })
    }

    /// The source of a task's first writable bind mount that only one node has, and that node.
    fn written_path(&self, service: &Service, task: &Task) -> Option<(String, NodeId)> {
        let mut written = written_binds(&task.spec).filter(|_| !service.spec.mode.is_global());
        written.find_map(|mount| {
            let id = self.node_after_restores(task, self.holder_of_path(service, task, mount)?);
            let is_free = match self.state.node(id) {
                Some(node) => has_shared(node, mount),
                None if has_record(service) => {
                    self.state.nodes().any(|node| has_shared(node, mount))
                }
                // The user has given it up, or it was on a network file system.
                None => self.lost_on(id).all(|lost| lost.name != mount.source),
            };
            (!is_free).then(|| (mount.source.clone(), id))
        })
    }

    fn holder_of_path(&self, service: &Service, task: &Task, mount: &Mount) -> Option<NodeId> {
        let recorded = self.recorded_node(task, mount);
        let home = self.record_of(task).map(|record| &record.home);
        let moved = home.filter(|home| recorded.is_some() && home.node == recorded);
        let is_together = runs_on_one_node(&service.spec);
        let tasks = self.state.tasks_of_service(service.id).filter(|_| is_together);
        let of_slot = self.state.tasks_in_slot(service.id, task.slot);
        let writers = tasks.chain(of_slot).filter(|earlier| {
            may_have_written(earlier)
                && earlier.spec.container.mounts.iter().any(|used| used.source == mount.source)
                && moved.is_none_or(|home| earlier.meta.created_version > home.since)
        });
        let last = writers.max_by_key(|earlier| (earlier.meta.creation(), earlier.id));
        let is_common = shares_copy(service) && !mount.source.contains("{{");
        let of_replicas = || self.nodes_of_users(service, &mount.source, task).first().copied();
        let of_service =
            || if has_record(service) { recorded } else { self.noted_node(service, mount) };
        match last {
            Some(earlier) => earlier.node_id,
            None if is_together => of_service(),
            None if is_common => of_replicas().or_else(of_service),
            None => None,
        }
    }

    /// The node with the path of a service that has no earlier task, as after a scale to 0.
    fn noted_node(&self, service: &Service, mount: &Mount) -> Option<NodeId> {
        let path = clean_path(&mount.source);
        let noted = self.state.nodes_with_volume(VolumeKey::Path(path.clone())).find(|node| {
            let mut notes = node.used_paths().iter();
            notes.any(|used| used.source == path && used.layout.service == service.spec.name)
        });
        let lost = || self.lost().iter().find(|lost| lost.name == mount.source);
        let mut node = noted.map(|node| node.id).or_else(|| Some(lost()?.node));
        for moving in
            self.state.volume_moves().iter().filter(|own| own.phase == MovePhase::Switched)
        {
            let is_own =
                moving.restore.as_ref().is_some_and(|own| own.subject.service == Some(service.id));
            if node.map_or(is_own, |node| node == moving.from)
                && moving.replaced_paths().any(|restored| Path::new(&path).starts_with(restored))
            {
                node = Some(moving.to);
            }
        }
        node
    }

    /// A path that a task only reads or a device, and the node on which a deployment has found it.
    fn read_path(&self, service: &Service, task: &Task) -> Option<(String, NodeId)> {
        let spec = &service.spec;
        let node = *self.record_of(task)?.home.readers.get(&spec.name)?;
        let can_stay = runs_on_one_node(spec) || !asks_to_spread(&spec.task);
        let path = node_paths(&task.spec.container).next().filter(|_| can_stay)?.path;
        Some((path, self.node_after_restores(task, node)))
    }
}

/// Whether the record of its stack has the nodes of a service's paths.
fn has_record(service: &Service) -> bool {
    service.spec.task.rules().keeps_sharers_together()
}

/// Whether a node has the source of a bind mount on a network file system.
#[must_use]
pub fn has_shared(node: &Node, mount: &Mount) -> bool {
    let mut points = node.description.iter().flat_map(|description| &description.shared_paths);
    points.any(|point| Path::new(&mount.source).starts_with(point))
}
