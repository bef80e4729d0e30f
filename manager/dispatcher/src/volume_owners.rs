//! The owners of a node's volumes for its notice, and the nodes whose owners a change can affect.

use std::collections::{BTreeMap, BTreeSet};

use store::{Change, Object, State, volume_mounts};
use types::container_spec::Mount;
use types::volume::{allows_many_writers, can_name};
use types::volume_owner::VolumeOwner;
use types::volume_view::Owner;
use types::{Node, NodeId, Service};
use volumes::Volumes;

/// The owners of each volume that a node has or expects. A reported volume is listed even without
/// owners, because only that ends its protection.
#[must_use]
pub fn volume_owners(state: &State, node: NodeId) -> BTreeMap<String, Vec<VolumeOwner>> {
    let Some(node) = state.node(node) else { return BTreeMap::new() };
    let mut listed: BTreeMap<_, _> = reported(node).map(|name| (name.to_owned(), vec![])).collect();
    for (name, owners) in Volumes::new(state).owners_on(node) {
        let for_node = owners.into_iter().map(|owner| describe(state, &name, owner)).collect();
        listed.insert(name, for_node);
    }
    listed
}

fn describe(state: &State, volume: &str, owner: Owner) -> VolumeOwner {
    let is_marked = |mount: &Mount| {
        allows_many_writers(&mount.volume.labels) && can_name(&mount.source, volume)
    };
    VolumeOwner {
        allows_many_writers: state.service(owner.service).is_some_and(|service| {
            allows_many_writers(&service.spec.labels)
                || volume_mounts(&service.spec.task).any(is_marked)
        }),
        service: owner.service_name,
        slots: owner.slots,
    }
}

/// The nodes whose [`volume_owners`] can differ after these changes of services and tasks.
pub(crate) fn affected_nodes(changes: &[Change], state: &State) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    let mut sources = BTreeSet::new();
    for change in changes {
        if let Object::Task(task) = change.object() {
            nodes.extend(task.node_id.filter(|_| volume_mounts(&task.spec).next().is_some()));
            continue;
        }
        let old = mounts_of(change.old.as_ref().and_then(Object::as_service));
        let new = mounts_of(change.new.as_ref().and_then(Object::as_service));
        if old != new {
            sources.extend(old.into_iter().chain(new).map(|mount| mount.source.as_str()));
        }
    }
    if sources.is_empty() {
        return nodes;
    }
    let templates: Vec<_> = sources.iter().filter(|source| source.contains("{{")).collect();
    let is_named = |name: &str| {
        sources.contains(name) || templates.iter().any(|template| can_name(template, name))
    };
    nodes.extend(state.nodes().filter(|node| reported(node).any(is_named)).map(|node| node.id));
    nodes
}

/// The volumes of a service's spec, and those to which a rollback returns.
fn mounts_of(service: Option<&Service>) -> Vec<&Mount> {
    let Some(service) = service else { return vec![] };
    let specs = std::iter::once(&service.spec).chain(&service.previous_spec);
    specs.flat_map(|spec| volume_mounts(&spec.task)).collect()
}

fn reported(node: &Node) -> impl Iterator<Item = &str> {
    let volumes = node.description.iter().flat_map(|description| &description.volumes);
    volumes.map(|volume| volume.name.as_str())
}
