//! Spreads the members of a [set](types::stack::sets) over the nodes.
//!
//! A new member prefers the nodes with the fewest other members. That is only a preference among
//! the nodes that its constraints, its data and its group allow, so no member with data moves.
//! A move or a restore that selects its own target has the same preference.

use std::collections::{BTreeMap, BTreeSet};

use store::State;
use types::{NodeId, Service, ServiceId};
use volumes::{Volumes, runs_on_one_node};

use crate::filter::{is_eligible, is_ready};

/// The number of members of a set on each node.
#[derive(Debug, Default)]
pub(crate) struct Occupancy(BTreeMap<NodeId, u64>);

impl Occupancy {
    /// Counts the members of the set to which one of the services in `group` belongs; `None` if there
    /// is no such set. `planned` has the nodes of assignments that are not stored yet.
    pub(crate) fn around(
        state: &State,
        volumes: &Volumes<'_>,
        group: &[&Service],
        planned: impl Fn(ServiceId) -> Vec<NodeId>,
    ) -> Option<Self> {
        let (own, set) = group.iter().find_map(|service| {
            let set = state.spread_set_of(service);
            (!set.is_empty()).then_some((service.id, set))
        })?;
        let mut occupancy = Self::default();
        for member in set {
            let tasks = state.tasks_of_service(member.id).filter(|task| task.is_runnable());
            let mut nodes = Vec::from_iter(tasks.filter_map(|task| task.node_id));
            nodes.extend(planned(member.id));
            // A member that has no choice needs its node before it gets there.
            if nodes.is_empty() && member.id != own {
                let possible = possible_nodes(state, volumes, member);
                nodes.extend(possible.first().filter(|_| possible.len() == 1));
            }
            for node in nodes {
                *occupancy.0.entry(node).or_default() += 1;
            }
        }
        Some(occupancy)
    }

    pub(crate) fn on(&self, node: NodeId) -> u64 {
        self.0.get(&node).copied().unwrap_or(0)
    }

    /// Keeps those nodes that have the fewest members.
    pub(crate) fn keep_emptiest(&self, nodes: &mut BTreeSet<NodeId>) {
        let fewest = nodes.iter().map(|node| self.on(*node)).min();
        nodes.retain(|node| Some(self.on(*node)) == fewest);
    }
}

/// The nodes that the constraints and the data of a service allow.
fn possible_nodes(state: &State, volumes: &Volumes<'_>, service: &Service) -> BTreeSet<NodeId> {
    if runs_on_one_node(&service.spec)
        && let Some(placement) = volumes.placement_of_member(service, None)
    {
        return placement.nodes;
    }
    let eligible = state.nodes().filter(|node| is_eligible(&service.spec.task.placement, node));
    eligible.map(|node| node.id).collect()
}

/// How far a set will spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetSpread {
    pub members: u64,
    pub nodes: u64,
    /// Whether members share a node because they share local data, although another node is free.
    pub is_tied: bool,
}

/// Predicts the spread of a set, regardless of the room on the nodes. `sources` has the nodes that a
/// deployment has selected for paths and bind mounts.
#[must_use]
pub fn expected_spread(
    state: &State,
    set: &[&Service],
    sources: &BTreeMap<String, NodeId>,
) -> SetSpread {
    let volumes = Volumes::new(state);
    let mut choices = vec![];
    let mut grouped = BTreeSet::new();
    let mut members = 0_u64;
    for &service in set {
        let replicas = service.spec.mode.replicas().unwrap_or(0);
        members = members.saturating_add(replicas);
        if grouped.contains(&service.id) {
            continue;
        }
        grouped.extend(volumes.companions(service).iter().map(|companion| companion.id));
        let mut mounts = service.spec.task.container.mounts.iter();
        let selected = mounts.find_map(|mount| sources.get(&mount.source));
        let nodes =
            selected.map_or_else(|| possible_nodes(state, &volumes, service), |id| [*id].into());
        choices.push((nodes, if runs_on_one_node(&service.spec) { 1 } else { replicas }));
    }
    choices.sort_by_key(|(nodes, _)| nodes.len());
    let mut used = BTreeSet::new();
    for (nodes, count) in &choices {
        let free = nodes - &used;
        used.extend(free.into_iter().take(usize::try_from(*count).unwrap_or(usize::MAX)));
    }
    let independent = choices.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
    let has_free_node = state.nodes().any(|node| is_ready(node) && !used.contains(&node.id));
    SetSpread { members, nodes: used.len() as u64, is_tied: independent < members && has_free_node }
}
