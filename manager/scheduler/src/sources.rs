//! Selects the nodes for the paths and bind mounts of a stack with Compose's rules.
//!
//! A client sends the files of a path before the deployment is stored, so their node must be known
//! before any task is. A dry run selects it, and the deployment repeats the selection with that
//! result as its preference. The stack's record then makes the scheduler follow.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use store::State;
use types::fitness::DiskState;
use types::{NodeId, Service, ServiceId, Task, TaskId};
use volumes::{Bond, Group, Placement, Volumes, runs_on_one_node, written_binds};

use crate::filter::{Requirements, is_ready, trusted_keys};
use crate::groups::Survey;
use crate::load::Loads;
use crate::sets::Occupancy;

/// The reason why the services of a source have no common node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoNode {
    /// No node suits the constraints and platforms of all of them.
    Constraints,
    /// No such node has all their other data.
    Data(Placement),
}

/// The node of each volume for a path, and of each writable bind mount, by the mount's source. That
/// of an existing volume can be down or removed.
#[must_use]
pub fn nodes_of_sources(
    state: &State,
    stack: &str,
    requested: &BTreeMap<String, NodeId>,
) -> BTreeMap<String, Result<NodeId, NoNode>> {
    let services = state.services_of_stack(stack).map(|service| &**service);
    let mut members: Vec<&Service> = services
        .filter(|service| service.spec.task.rules().sends_paths())
        .filter(|service| runs_on_one_node(&service.spec))
        .collect();
    let mut users: BTreeMap<&String, Vec<&Service>> = BTreeMap::new();
    for &service in &members {
        let spec = &service.spec.task;
        let paths = spec.container.mounts.iter().filter(|mount| spec.is_project_path(mount));
        for mount in paths.chain(written_binds(spec)) {
            users.entry(&mount.source).or_default().push(service);
        }
    }
    if users.is_empty() {
        return BTreeMap::new();
    }
    let mut selection = Selection {
        state,
        volumes: Volumes::new(state).without_reservations(),
        loads: Loads::of(state.tasks()),
        of_stack: vec![],
        selected: HashMap::new(),
    };
    state.remove_spread_sets(&mut members);
    selection.of_stack = selection.preferences(members, Bond::Stack);
    let record = state.stack_by_name(stack);
    let nodes = users.into_iter().map(|(source, services)| {
        let recorded = record.and_then(|record| *record.sources.get(source)?);
        let wish = requested.get(source).copied().or(recorded);
        (source.clone(), selection.select(source, &services, wish))
    });
    nodes.collect()
}

struct Selection<'s> {
    state: &'s State,
    volumes: Volumes<'s>,
    /// They include the groups that have got a node so far.
    loads: Loads,
    /// The nodes that the whole stack prefers, the most important set first.
    of_stack: Vec<BTreeSet<NodeId>>,
    /// The node of each member of those groups.
    selected: HashMap<ServiceId, NodeId>,
}

impl<'s> Selection<'s> {
    /// `users` has at least one service.
    fn select(
        &mut self,
        source: &str,
        users: &[&'s Service],
        wish: Option<NodeId>,
    ) -> Result<NodeId, NoNode> {
        let placements =
            users.iter().filter_map(|user| self.volumes.placement_of_member(user, None));
        let common = placements.reduce(Placement::and);
        let is_common = |id| common.as_ref().is_none_or(|common| common.nodes.contains(&id));
        let copies = self.volumes.copies(source).into_iter();
        if let Some(copy) = copies.max_by_key(|copy| (is_common(copy.node), copy.state.has_data()))
        {
            return Ok(copy.node);
        }
        let mut nodes = self.suitable_nodes(users);
        if nodes.is_empty() {
            return Err(NoNode::Constraints);
        }
        nodes.retain(|id| is_common(*id));
        let ready = self.state.nodes().filter(|node| is_ready(node));
        let usable = self.state.nodes().filter(|node| node.disk() == DiskState::Usable);
        let mut preferences = vec![];
        let mut members = vec![];
        if let Some(node) = self.selected.get(&users[0].id) {
            preferences.push(BTreeSet::from([*node]));
        } else {
            let group = self.volumes.group_of(users[0], Bond::Volumes);
            members = group.map_or_else(|| vec![users[0]], |group| group.members);
            preferences = self.preferences(members.clone(), Bond::Volumes);
        }
        preferences.push(ready.map(|node| node.id).collect());
        preferences.push(usable.map(|node| node.id).collect());
        preferences.push(wish.into_iter().collect());
        let planned = |service| self.selected.get(&service).copied().into_iter().collect();
        let occupancy = Occupancy::around(self.state, &self.volumes, &members, planned);
        if occupancy.is_none() {
            preferences.extend(self.of_stack.iter().cloned());
            preferences.push(self.selected.values().copied().collect());
        }
        for preferred in preferences {
            if !nodes.is_disjoint(&preferred) {
                nodes.retain(|id| preferred.contains(id));
            }
        }
        if let Some(occupancy) = occupancy {
            occupancy.keep_emptiest(&mut nodes);
        }
        let best = nodes.into_iter().min_by_key(|id| (self.loads.active_tasks(*id), *id));
        let node = best.ok_or_else(|| common.map_or(NoNode::Constraints, NoNode::Data))?;
        for member in members {
            self.selected.insert(member.id, node);
            if self.state.tasks_count_of(member.id) == 0 {
                self.loads.add_on(node, &Task::new(TaskId::MIN, member, 1));
            }
        }
        Ok(node)
    }

    fn suitable_nodes(&self, users: &[&Service]) -> BTreeSet<NodeId> {
        let mut nodes: Vec<_> = self.state.nodes().collect();
        for user in users {
            let spec = &user.spec.task;
            let requirements = Requirements::new(user.id, spec, &[])
                .with_trusted_keys(trusted_keys(self.state), spec);
            nodes.retain(|node| requirements.suits(node));
        }
        nodes.into_iter().map(|node| node.id).collect()
    }

    fn preferences(&self, members: Vec<&'s Service>, bond: Bond) -> Vec<BTreeSet<NodeId>> {
        let planned = &HashMap::new();
        let survey =
            Survey { state: self.state, volumes: &self.volumes, loads: &self.loads, planned };
        survey.site(&Group { members, volumes: BTreeSet::new() }, bond).preferences(None)
    }
}
