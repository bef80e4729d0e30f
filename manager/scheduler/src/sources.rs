//! Selects the node of a new stack with Compose's rules, and those of a stack's paths and bind mounts.
//!
//! A client sends the files of a path before the deployment is stored, so their node must be known
//! before any task is. A dry run selects it, and the deployment repeats the selection with that
//! result as its preference. The stack's record then makes the scheduler follow.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use store::State;
use types::fitness::DiskState;
use types::stack::home::{Access, NodePath, Survey as Answers};
use types::{NodeId, Service, ServiceId, Task, TaskId};
use volumes::{
    Bond, Group, Obstacle, Placement, Volumes, asks_to_spread, has_volumes, runs_on_one_node,
    written_binds,
};

use crate::filter::{Requirements, is_ready};
use crate::groups::{Site, Survey};
use crate::load::Loads;
use crate::neighbors::{Neighbor, Shared, neighbors};
use crate::sets::Occupancy;

/// The facts that a deployment has besides the state.
#[derive(Debug)]
pub struct Wishes<'a> {
    /// Whether the stack had no services before.
    pub is_first: bool,
    /// The node that the user has named.
    pub node: Option<NodeId>,
    /// The nodes to which the client has sent the files of volumes.
    pub sent: &'a BTreeMap<String, NodeId>,
    pub survey: &'a Answers,
    /// The paths of the survey that each service begins to use.
    pub new_paths: BTreeMap<ServiceId, Vec<NodePath>>,
}

#[derive(Debug, Default)]
pub struct Sites<'s> {
    /// The node of a new stack. A stack that has no data, and that nothing attracts, has none.
    pub home: Option<(NodeId, Reason<'s>)>,
    /// The node of each volume for a path, and of each writable bind mount, by the mount's source.
    /// That of an existing volume can be down or removed.
    pub sources: BTreeMap<String, Result<NodeId, NoNode>>,
    /// New entries for [`types::stack::home::Home::readers`].
    pub readers: BTreeMap<String, NodeId>,
    /// The expected nodes of services, as far as they are known.
    pub services: HashMap<ServiceId, NodeId>,
    /// The neighbors that this deployment adds.
    pub neighbors: Vec<Neighbor<'s>>,
}

/// The strongest reason for the node of a stack.
#[derive(Clone, Debug)]
pub enum Reason<'s> {
    Requested,
    /// It has volumes or recorded bind mounts of the stack.
    Data,
    Path(String),
    Docker,
    Neighbor(Neighbor<'s>),
    Load,
}

/// The reason why the services of a source have no common node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoNode {
    /// No node suits the constraints and platforms of all of them.
    Constraints,
    /// No such node has all their other data.
    Data(Placement),
}

#[must_use]
pub fn select_nodes<'s>(state: &'s State, stack: &str, wishes: &Wishes<'_>) -> Sites<'s> {
    let all = state.services_of_stack(stack).map(|service| &**service);
    let mut services =
        Vec::from_iter(all.filter(|service| service.spec.task.rules().sends_paths()));
    // New services get other IDs in the deployment than in its dry run.
    services.sort_by_key(|&service| &service.spec.name);
    let mut members = services.clone();
    members.retain(|service| runs_on_one_node(&service.spec));
    let mut users: BTreeMap<&String, Vec<&Service>> = BTreeMap::new();
    for &service in &members {
        let spec = &service.spec.task;
        let paths = spec.container.mounts.iter().filter(|mount| spec.is_project_path(mount));
        for mount in paths.chain(written_binds(spec)) {
            users.entry(&mount.source).or_default().push(service);
        }
    }
    let mut sites = Sites::default();
    if users.is_empty() && !wishes.is_first && wishes.survey.paths.is_empty() {
        return sites;
    }
    if wishes.is_first || !wishes.survey.paths.is_empty() {
        sites.neighbors = neighbors(state, stack);
        sites.neighbors.retain(|neighbor| wishes.is_first || wishes.has_new_path(neighbor));
    }
    let mut selection = Selection {
        state,
        wishes,
        neighbors: &sites.neighbors,
        volumes: Volumes::new(state).without_reservations(),
        loads: Loads::of(state.tasks()),
        home: None,
        of_stack: vec![],
        selected: HashMap::new(),
    };
    let readers = Vec::from_iter(services.iter().copied().filter(|service| wishes.ties(service)));
    let mut followers = services;
    followers.retain(|service| runs_on_one_node(&service.spec) || wishes.ties(service));
    state.remove_spread_sets(&mut followers);
    state.remove_spread_sets(&mut members);
    let site = selection.site(members, Bond::Stack);
    if wishes.is_first {
        sites.home = selection.select_home(&followers, &site);
    }
    let selected_home = sites.home.as_ref().map(|(node, _)| *node);
    selection.home = selected_home.or_else(|| selection.volumes.node_of_stack(stack));
    selection.of_stack = site.preferences(None);
    let record = state.stack_by_name(stack);
    for (source, services) in users {
        let recorded = record.and_then(|record| *record.sources.get(source)?);
        let wish = wishes.sent.get(source).copied().or(recorded);
        sites.sources.insert(source.clone(), selection.select_source(source, &services, wish));
    }
    for reader in readers {
        if let Ok(node) = selection.select(&[reader], None) {
            sites.readers.insert(reader.spec.name.clone(), node);
        }
    }
    for follower in followers {
        let data = selection.volumes.placement_of_member(follower, None);
        let suitable = || selection.suitable_nodes(&[follower]);
        let at_home = || selection.home.filter(|node| suitable().contains(node));
        let node = data.and_then(|data| data.nodes.first().copied()).or_else(at_home);
        sites.services.extend(node.map(|node| (follower.id, node)));
    }
    sites.services.extend(selection.selected);
    sites
}

impl Wishes<'_> {
    fn paths_of(&self, service: &Service) -> &[NodePath] {
        self.new_paths.get(&service.id).map_or(&[], Vec::as_slice)
    }

    fn has_new_path(&self, neighbor: &Neighbor<'_>) -> bool {
        let Shared::Path { path, .. } = &neighbor.shared else { return false };
        self.paths_of(neighbor.own).iter().any(|used| used.path == *path)
    }

    /// Whether a service begins to use a path or a device that other nodes lack. A directory that is
    /// still empty counts for a single service, because the user will fill it on that node.
    fn ties(&self, service: &Service) -> bool {
        let spec = &service.spec;
        let is_on_one_node = runs_on_one_node(spec);
        let can_stay = is_on_one_node || !(spec.mode.is_global() || asks_to_spread(&spec.task));
        can_stay
            && self.paths_of(service).iter().any(|used| {
                if self.survey.nodes_with(&used.path).is_empty() {
                    is_on_one_node && used.access != Access::Device
                } else {
                    !self.survey.is_everywhere(&used.path)
                }
            })
    }
}

struct Selection<'a, 's> {
    state: &'s State,
    wishes: &'a Wishes<'a>,
    neighbors: &'a [Neighbor<'s>],
    volumes: Volumes<'s>,
    /// They include the groups that have got a node so far.
    loads: Loads,
    home: Option<NodeId>,
    /// The nodes that the whole stack prefers after its home, the most important set first.
    of_stack: Vec<BTreeSet<NodeId>>,
    /// The node of each member of those groups.
    selected: HashMap<ServiceId, NodeId>,
}

impl<'s> Selection<'_, 's> {
    fn select_home(&self, followers: &[&'s Service], site: &Site) -> Option<(NodeId, Reason<'s>)> {
        if let Some(node) = self.wishes.node {
            return Some((node, Reason::Requested));
        }
        let of_followers = followers.iter().map(|follower| self.suitable_nodes(&[*follower]));
        let mut nodes = BTreeSet::from_iter(of_followers.flatten());
        let mut attractions = vec![(site.with_data.clone(), Reason::Data)];
        attractions.extend(self.by_paths(followers));
        attractions.push((self.wishes.survey.docker_nodes.clone(), Reason::Docker));
        let proxied = self.neighbors.iter().filter(|neighbor| {
            matches!(neighbor.shared, Shared::Proxy { .. })
                && followers.iter().any(|follower| follower.id == neighbor.own.id)
        });
        attractions.extend(proxied.map(|neighbor| self.beside(neighbor)));
        let mut reason = None;
        for (preferred, cause) in attractions {
            let count_before = nodes.len();
            narrow(&mut nodes, &preferred);
            // What all nodes have is no reason for one of them.
            let is_decisive = nodes.len() < count_before || count_before == 1;
            if reason.is_none() && is_decisive && !nodes.is_disjoint(&preferred) {
                reason = Some(cause);
            }
        }
        let has_data = followers.iter().any(|follower| {
            let task = &follower.spec.task;
            has_volumes(task)
                || written_binds(task).next().is_some()
                || !self.wishes.paths_of(follower).is_empty()
        });
        let fitting = site.fitting();
        // Without an attraction, a stack that fits on no node is placed group by group.
        if reason.is_none() && (!has_data || fitting.is_empty()) {
            return None;
        }
        let mounts = followers.iter().flat_map(|follower| &follower.spec.task.container.mounts);
        let sent = mounts.filter_map(|mount| self.wishes.sent.get(&mount.source)).copied();
        for preferred in self.usable_nodes().into_iter().chain([sent.collect(), fitting]) {
            narrow(&mut nodes, &preferred);
        }
        Some((self.emptiest(nodes)?, reason.unwrap_or(Reason::Load)))
    }

    /// The nodes that have the new paths of services, and then those on which others use them.
    fn by_paths(&self, services: &[&'s Service]) -> Vec<(BTreeSet<NodeId>, Reason<'s>)> {
        let mut found = vec![];
        for &service in services {
            for used in self.wishes.paths_of(service) {
                let holders = self.wishes.survey.nodes_with(&used.path);
                let suitable = &holders & &self.suitable_nodes(&[service]);
                found.push((used.access, suitable, Reason::Path(used.path.clone())));
            }
        }
        // If no node has everything, written data counts most.
        found.sort_by_key(|(access, ..)| *access != Access::Write);
        let sharers = self.neighbors.iter().filter(|neighbor| {
            matches!(neighbor.shared, Shared::Path { .. })
                && services.iter().any(|service| service.id == neighbor.own.id)
        });
        let holders = found.into_iter().map(|(_, nodes, reason)| (nodes, reason));
        holders.chain(sharers.map(|neighbor| self.beside(neighbor))).collect()
    }

    fn beside(&self, neighbor: &Neighbor<'s>) -> (BTreeSet<NodeId>, Reason<'s>) {
        let suitable = &neighbor.nodes & &self.suitable_nodes(&[neighbor.own]);
        (suitable, Reason::Neighbor(neighbor.clone()))
    }

    /// `users` has at least one service.
    fn select_source(
        &mut self,
        source: &str,
        users: &[&'s Service],
        wish: Option<NodeId>,
    ) -> Result<NodeId, NoNode> {
        let common = self.common_data(users);
        let is_common = |id| common.as_ref().is_none_or(|common| common.nodes.contains(&id));
        let copies = self.volumes.copies(source).into_iter();
        match copies.max_by_key(|copy| (is_common(copy.node), copy.state.has_data())) {
            Some(copy) => Ok(copy.node),
            None => self.select(users, wish),
        }
    }

    fn common_data(&self, users: &[&'s Service]) -> Option<Placement> {
        let placements =
            users.iter().filter_map(|user| self.volumes.placement_of_member(user, None));
        // A volume that no node has is a risk of the deployment, and says nothing about its node.
        let exists = |data: &Placement| !matches!(data.obstacle, Some(Obstacle::External { .. }));
        placements.filter(exists).reduce(Placement::and)
    }

    fn select(&mut self, users: &[&'s Service], wish: Option<NodeId>) -> Result<NodeId, NoNode> {
        let common = self.common_data(users);
        let mut nodes = self.suitable_nodes(users);
        if nodes.is_empty() {
            return Err(NoNode::Constraints);
        }
        nodes.retain(|id| common.as_ref().is_none_or(|common| common.nodes.contains(id)));
        let mut preferences = vec![];
        let mut members = vec![];
        if let Some(node) = self.selected.get(&users[0].id) {
            preferences.push(BTreeSet::from([*node]));
        } else {
            let group = self.volumes.group_of(users[0], Bond::Volumes);
            members = group.map_or_else(|| vec![users[0]], |group| group.members);
        }
        let planned = |service| self.selected.get(&service).copied().into_iter().collect();
        let occupancy = Occupancy::around(self.state, &self.volumes, &members, planned);
        if !members.is_empty() {
            let site = self.site(members.clone(), Bond::Volumes);
            preferences.push(site.with_data.clone());
            preferences
                .push(self.wishes.node.filter(|_| occupancy.is_none()).into_iter().collect());
            // The members of a set may all use one path, of which only the first has data so far.
            let taken = BTreeSet::from_iter(self.selected.values().copied());
            let attracting = self.by_paths(&members).into_iter().map(|(nodes, _)| nodes);
            let is_written = written_binds(&users[0].spec.task).next().is_some();
            let needs_own = occupancy.is_some() && is_written;
            preferences
                .extend(attracting.map(|nodes| if needs_own { &nodes - &taken } else { nodes }));
            preferences.extend(site.preferences(None));
        }
        preferences.extend(self.usable_nodes());
        preferences.push(wish.into_iter().collect());
        if occupancy.is_none() {
            preferences.push(self.home.into_iter().collect());
            preferences.extend(self.of_stack.iter().cloned());
            preferences.push(self.selected.values().copied().collect());
        }
        for preferred in preferences {
            narrow(&mut nodes, &preferred);
        }
        if let Some(occupancy) = occupancy {
            occupancy.keep_emptiest(&mut nodes);
        }
        let best = self.emptiest(nodes);
        let node = best.ok_or_else(|| common.map_or(NoNode::Constraints, NoNode::Data))?;
        for member in members {
            self.selected.insert(member.id, node);
            if self.state.tasks_count_of(member.id) == 0 {
                self.loads.add_on(node, &Task::new(TaskId::MIN, member, 1));
            }
        }
        Ok(node)
    }

    fn emptiest(&self, nodes: BTreeSet<NodeId>) -> Option<NodeId> {
        nodes.into_iter().min_by_key(|id| (self.loads.active_tasks(*id), *id))
    }

    /// The nodes that take tasks, and those whose disks do.
    fn usable_nodes(&self) -> [BTreeSet<NodeId>; 2] {
        let ready = self.state.nodes().filter(|node| is_ready(node));
        let usable = self.state.nodes().filter(|node| node.disk() == DiskState::Usable);
        [ready.map(|node| node.id).collect(), usable.map(|node| node.id).collect()]
    }

    fn suitable_nodes(&self, users: &[&Service]) -> BTreeSet<NodeId> {
        let mut nodes: Vec<_> = self.state.nodes().collect();
        for user in users {
            let spec = &user.spec.task;
            let requirements = Requirements::new(user.id, spec, &[]);
            nodes.retain(|node| requirements.suits(node));
        }
        nodes.into_iter().map(|node| node.id).collect()
    }

    fn site(&self, members: Vec<&'s Service>, bond: Bond) -> Site {
        let planned = &HashMap::new();
        let survey =
            Survey { state: self.state, volumes: &self.volumes, loads: &self.loads, planned };
        survey.site(&Group { members, volumes: BTreeSet::new() }, bond)
    }
}

/// Keeps the preferred nodes, unless that would leave none.
fn narrow(nodes: &mut BTreeSet<NodeId>, preferred: &BTreeSet<NodeId>) {
    if !nodes.is_disjoint(preferred) {
        nodes.retain(|id| preferred.contains(id));
    }
}
