//! Finds the services of other stacks that only work with a stack if they are on its node.

use std::collections::BTreeSet;
use std::path::Path;

use store::State;
use types::stack::STACK_LABEL;
use types::stack::home::{Access, NodePath, node_paths};
use types::{NetworkId, NodeId, Service};
use volumes::{Volumes, runs_on_one_node};

#[derive(Clone, Debug)]
pub struct Neighbor<'s> {
    /// The service of the stack itself.
    pub own: &'s Service,
    pub other: &'s Service,
    /// The nodes of `other`. There is at least one.
    pub nodes: BTreeSet<NodeId>,
    pub shared: Shared,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shared {
    /// A path of `own` that overlaps with one of `other`.
    Path { path: String, is_written: bool },
    /// A network, on which this one of the two looks for containers through `docker.sock`.
    Proxy { name: String },
}

/// The neighbors of those services of a stack that run on one node. Shared paths come first.
#[must_use]
pub fn neighbors<'s>(state: &'s State, stack: &str) -> Vec<Neighbor<'s>> {
    let volumes = Volumes::new(state);
    let services = state.services_of_stack(stack).filter(|own| runs_on_one_node(&own.spec));
    let ends = Vec::from_iter(services.map(|own| End::of(&volumes, own)));
    let mut found = vec![];
    for other in state.services().filter(|other| !other.spec.mode.is_global()) {
        let is_own = other.spec.labels.get(STACK_LABEL).is_some_and(|name| name == stack);
        if is_own || other.spec.task.is_one_off() {
            continue;
        }
        let theirs = End::of(&volumes, other);
        for own in &ends {
            let Some(shared) = own.shared_with(&theirs) else { continue };
            let nodes = nodes_of(state, &volumes, other);
            if !nodes.is_empty() {
                found.push(Neighbor { own: own.service, other, nodes, shared });
            }
        }
    }
    found.sort_by_key(|neighbor| {
        let own: &'s Service = neighbor.own;
        (matches!(neighbor.shared, Shared::Proxy { .. }), &own.spec.name)
    });
    found
}

/// The things that a service can share.
struct End<'s> {
    service: &'s Service,
    paths: Vec<NodePath>,
    networks: BTreeSet<NetworkId>,
    is_proxy: bool,
}

impl<'s> End<'s> {
    fn of(volumes: &Volumes<'s>, service: &'s Service) -> Self {
        let task = &service.spec.task;
        let paths = node_paths(&task.container).filter(|used| used.access != Access::Device);
        Self {
            service,
            paths: paths.collect(),
            networks: task.networks.iter().filter_map(|network| network.target.id()).collect(),
            is_proxy: volumes.socket_users(service).any(|user| user.id == service.id),
        }
    }

    fn shared_with(&self, other: &Self) -> Option<Shared> {
        let by_path = self.paths.iter().find_map(|ours| {
            let theirs = other.paths.iter().find(|theirs| {
                Path::new(&ours.path).starts_with(&theirs.path)
                    || Path::new(&theirs.path).starts_with(&ours.path)
            })?;
            let is_written = [ours.access, theirs.access].contains(&Access::Write);
            Some(Shared::Path { path: ours.path.clone(), is_written })
        });
        by_path.or_else(|| {
            let proxy = [other, self].into_iter().find(|end| end.is_proxy)?;
            (!self.networks.is_disjoint(&other.networks))
                .then(|| Shared::Proxy { name: proxy.service.spec.name.clone() })
        })
    }
}

/// The nodes of a service's tasks, or else those that its next task would get.
fn nodes_of<'s>(state: &'s State, volumes: &Volumes<'s>, service: &'s Service) -> BTreeSet<NodeId> {
    let tasks = state.tasks_of_service(service.id).filter(|task| task.is_runnable());
    let nodes = BTreeSet::from_iter(tasks.filter_map(|task| task.node_id));
    if !nodes.is_empty() || !runs_on_one_node(&service.spec) {
        return nodes;
    }
    match volumes.placement_of_member(service, None) {
        Some(placement) => placement.nodes,
        None => {
            let stack = service.spec.labels.get(STACK_LABEL);
            stack.and_then(|stack| volumes.node_of_stack(stack)).into_iter().collect()
        }
    }
}
