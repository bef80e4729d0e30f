//! Checks that the successor of a running task would find a node, before an update stops that task.

use std::collections::BTreeSet;

use store::State;
use types::network::{PublishMode, PublishedPort};
use types::resources::Resources;
use types::{Node, NodeId, Service, Task, TaskId};
use volumes::Volumes;

use crate::filter::{RejectionCounts, Requirements, is_eligible};
use crate::load::{Loads, PlannedNode};
use crate::waiting;

/// The nodes for the tasks that the current spec of a service would create.
pub struct Successors<'s> {
    state: &'s State,
    service: &'s Service,
    volumes: Volumes<'s>,
    host_ports: Vec<PublishedPort>,
    /// The load of the nodes in `counted`. Most checks only need the node of the old task.
    loads: Loads,
    counted: BTreeSet<NodeId>,
}

impl<'s> Successors<'s> {
    #[must_use]
    pub fn new(state: &'s State, service: &'s Service) -> Self {
        let ports = service.spec.endpoint.ports.iter();
        Self {
            state,
            service,
            volumes: Volumes::new(state),
            host_ports: ports.filter(|port| port.mode == PublishMode::Host).cloned().collect(),
            loads: Loads::default(),
            counted: BTreeSet::new(),
        }
    }

    /// The reason why no node could run a new task in place of the running task `old`, if there is
    /// one. Otherwise, later calls count the new task instead of `old`.
    pub fn obstacle(&mut self, old: &Task) -> Option<String> {
        let state = self.state;
        let spec = &self.service.spec;
        let own_node = state.node(old.node_id?)?;
        // A global task has no successor on another node, and none is wanted on an excluded one.
        let is_global = spec.mode.is_global();
        if is_global && !is_eligible(&spec.task.placement, own_node) {
            return None;
        }
        let host_ports = self.host_ports.clone();
        let successor =
            Task { id: TaskId::MIN, spec: spec.task.clone(), host_ports, ..old.clone() };
        let placement = if is_global { None } else { self.volumes.placement(&successor) };
        let requirements = Requirements::new(old.service_id, &spec.task, &successor.host_ports);
        let confined = requirements.within(placement.as_ref().map(|found| &found.nodes));
        let nodes = || {
            let others = state.nodes().filter(move |node| !is_global && node.id != own_node.id);
            std::iter::once(own_node).chain(others)
        };
        self.count(own_node);
        self.loads.remove(old);
        for node in nodes() {
            self.count(node);
            if confined.check(PlannedNode::new(node, &self.loads)).is_ok() {
                self.loads.add_on(node.id, &successor);
                return None;
            }
        }
        let planned: Vec<_> = nodes().map(|node| PlannedNode::new(node, &self.loads)).collect();
        let reason = match &placement {
            Some(placement) => waiting::obstacle(&self.volumes, placement, &requirements, &planned),
            None => RejectionCounts::of(&requirements, planned).explain(),
        };
        self.loads.add(old);
        Some(reason)
    }

    /// Adds the load of a node, once, if it can matter. Tasks that other updates are about to
    /// replace do not count, or two services that exchange their nodes would wait for each other.
    fn count(&mut self, node: &Node) {
        let state = self.state;
        let spec = &self.service.spec.task;
        let can_matter = spec.resources.reservations != Resources::default()
            || spec.placement.max_replicas > 0
            || !self.host_ports.is_empty();
        if !can_matter || !self.counted.insert(node.id) {
            return;
        }
        for task in state.tasks_on_node(node.id).filter(|task| task.is_runnable()) {
            let stays = state.service(task.service_id).is_some_and(|service| {
                service.id == self.service.id
                    || (!service.is_changing() && service.spec.task == task.spec)
            });
            if stays {
                self.loads.add(task);
            }
        }
    }
}
