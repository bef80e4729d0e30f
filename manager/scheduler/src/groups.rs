//! Keeps the members of a [`Group`] on one node.
//!
//! The first task selects a node that has the volumes of all members, and suits their constraints
//! and the sum of their reservations. The other tasks follow it, and wait while it is unavailable.
//! For example, `app` and `cron` share a new volume, and only `cron` needs an SSD: both get a node
//! with an SSD. If no node suits all members, each task still prefers the nodes of the others.
//!
//! A group only selects among the nodes that a task's own volumes allow. So it never takes a
//! service away from its data, and a volume that is already split stays as it is.

use std::collections::{BTreeSet, HashMap, HashSet};

use store::State;
use types::resources::Resources;
use types::stack::STACK_LABEL;
use types::{Node, NodeId, Service, ServiceId, Task};
use volumes::{Bond, Group, Placement, Volumes, has_volumes, runs_on_one_node};

use crate::filter::{Requirements, is_ready};
use crate::load::{Loads, PlannedNode, fixed_host_ports};

/// Maximum number of volumes that the reason of a waiting member names.
const NAMED_VOLUMES_MAX: usize = 5;

/// Services that share local volumes, but cannot run on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfitGroup {
    /// Their names, sorted.
    pub services: Vec<String>,
    /// The volumes that several of them mount.
    pub volumes: BTreeSet<String>,
    pub cause: Unfit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Their data is already on different nodes.
    Split,
    /// No node with their data suits the constraints, platforms and drivers of all of them.
    Constraints,
    /// No such node has room for all their reservations and host ports.
    Resources,
}

/// The groups of these services that cannot run on one node. A group that only waits is not unfit.
#[must_use]
pub fn unfit_groups<'s>(
    state: &'s State,
    services: impl IntoIterator<Item = &'s Service>,
) -> Vec<UnfitGroup> {
    let volumes = Volumes::new(state);
    let no_loads = Loads::default();
    let mut all_loads = None;
    let mut seen = HashSet::new();
    let mut found = vec![];
    for service in services {
        if seen.contains(&service.id) {
            continue;
        }
        let Some(group) = volumes.group_of(service, Bond::Volumes) else { continue };
        seen.extend(group.members.iter().map(|member| member.id));
        // The loads cost a look at all tasks, and most groups fit beside any load.
        let needs_room = group.members.iter().any(|member| {
            member.spec.task.resources.reservations != Resources::default()
                || state.tasks_of_service(member.id).any(|task| !task.host_ports.is_empty())
        });
        let loads = if needs_room {
            &*all_loads.get_or_insert_with(|| Loads::of(state.tasks()))
        } else {
            &no_loads
        };
        let survey = Survey { state, volumes: &volumes, loads, planned: &HashMap::new() };
        if let Verdict::Unfit(cause) = survey.site(&group, Bond::Volumes).verdict {
            let mut services: Vec<_> =
                group.members.iter().map(|member| member.spec.name.clone()).collect();
            services.sort();
            found.push(UnfitGroup { services, volumes: group.volumes, cause });
        }
    }
    found
}

/// Where a group is, or can be.
pub(crate) struct Site {
    verdict: Verdict,
    /// The nodes of its members.
    used: BTreeSet<NodeId>,
    /// The nodes of those members that have data.
    pub(crate) with_data: BTreeSet<NodeId>,
}

impl Site {
    /// The nodes that a member with Compose's rules prefers, the most important set first. `last` is
    /// the node on which it has run.
    pub(crate) fn preferences(&self, last: Option<NodeId>) -> Vec<BTreeSet<NodeId>> {
        vec![self.fitting(), self.with_data.clone(), last.into_iter().collect(), self.used.clone()]
    }

    /// The nodes that can take all members.
    pub(crate) fn fitting(&self) -> BTreeSet<NodeId> {
        match &self.verdict {
            Verdict::Fits(nodes) => nodes.clone(),
            Verdict::Waits(_) | Verdict::Unfit(_) => BTreeSet::new(),
        }
    }
}

enum Verdict {
    /// Each of these nodes can take all members.
    Fits(BTreeSet<NodeId>),
    /// The node with the volumes of the group cannot take tasks now.
    Waits(Placement),
    Unfit(Unfit),
}

/// The demand of a group on one of its tasks.
pub(crate) enum Demand {
    Wait(Placement),
    /// Sets of nodes, the most important first. Each applies unless it would leave no node.
    Prefer(Vec<BTreeSet<NodeId>>),
}

/// The groups that one pass has met. Each is derived and surveyed once, however large it is.
pub(crate) struct Groups<'s> {
    state: &'s State,
    known: Vec<(Group<'s>, Option<Site>)>,
    /// The position of a service's group in `known`.
    positions: HashMap<(ServiceId, Bond), usize>,
    /// The assignments of this pass to members.
    planned: HashMap<ServiceId, NodeId>,
    /// The results of [`Volumes::node_of_stack`].
    homes: HashMap<&'s str, Option<NodeId>>,
}

impl<'s> Groups<'s> {
    pub(crate) fn new(state: &'s State) -> Self {
        Self {
            state,
            known: vec![],
            positions: HashMap::new(),
            planned: HashMap::new(),
            homes: HashMap::new(),
        }
    }

    /// A number that identifies the group of a task in this pass.
    pub(crate) fn find(&mut self, volumes: &Volumes<'s>, task: &Task, bond: Bond) -> Option<usize> {
        if bond == Bond::Volumes
            && !has_volumes(&task.spec)
            && !task.spec.rules().keeps_sharers_together()
        {
            return None;
        }
        if let Some(position) = self.positions.get(&(task.service_id, bond)) {
            return Some(*position);
        }
        let group = volumes.group_of(self.state.service(task.service_id)?, bond)?;
        let position = self.known.len();
        self.positions.extend(group.members.iter().map(|member| ((member.id, bond), position)));
        self.known.push((group, None));
        Some(position)
    }

    /// The services that must run on the node of a task, including its own.
    pub(crate) fn companions(&mut self, volumes: &Volumes<'s>, task: &Task) -> Vec<&'s Service> {
        match self.find(volumes, task, Bond::Volumes) {
            Some(position) => self.known[position].0.members.clone(),
            None => self.state.service(task.service_id).map(AsRef::as_ref).into_iter().collect(),
        }
    }

    /// The node of a task's stack, if the task belongs there.
    fn home(&mut self, volumes: &Volumes<'s>, task: &Task) -> Option<NodeId> {
        let follows =
            task.spec.rules().prefers_one_node() && task.spec.placement.preferences.is_empty();
        let spec = &self.state.service(task.service_id).filter(|_| follows)?.spec;
        let stack = spec.labels.get(STACK_LABEL).filter(|_| runs_on_one_node(spec))?;
        *self.homes.entry(stack).or_insert_with(|| volumes.node_of_stack(stack))
    }

    pub(crate) fn demand(
        &mut self,
        volumes: &Volumes<'s>,
        loads: &Loads,
        task: &Task,
        bond: Bond,
    ) -> Demand {
        let home = BTreeSet::from_iter(self.home(volumes, task).filter(|_| bond == Bond::Stack));
        let Some(position) = self.find(volumes, task, bond) else {
            return Demand::Prefer(vec![home]);
        };
        let survey = Survey { state: self.state, volumes, loads, planned: &self.planned };
        let (group, known_site) = &mut self.known[position];
        let mut preferred = vec![];
        if bond == Bond::Stack {
            let users = volumes.socket_users(group.members[0]);
            let mut sockets: BTreeSet<_> =
                users.filter_map(|user| survey.last_node(user.id)).collect();
            if task.spec.rules().prefers_one_node() {
                preferred.extend([home, sockets]);
                if task.spec.placement.preferences.is_empty() {
                    let site = known_site.get_or_insert_with(|| survey.site(group, bond));
                    preferred.extend(site.preferences(survey.last_node(task.service_id)));
                }
                return Demand::Prefer(preferred);
            }
            // A service that was placed before stays beside the socket, but does not move there.
            if let Some(last) = survey.last_node(task.service_id) {
                sockets.retain(|node| *node == last);
                return Demand::Prefer(vec![sockets]);
            }
            preferred.push(sockets);
        }
        let site = known_site.get_or_insert_with(|| survey.site(group, bond));
        match &site.verdict {
            Verdict::Fits(nodes) => preferred.push(nodes.clone()),
            Verdict::Waits(placement) if bond == Bond::Volumes => {
                return Demand::Wait(placement.clone());
            }
            Verdict::Waits(_) | Verdict::Unfit(_) => {}
        }
        preferred.push(site.used.clone());
        Demand::Prefer(preferred)
    }

    /// Notes an assignment, which the other members of the task's groups then follow.
    pub(crate) fn assign(&mut self, volumes: &Volumes<'s>, task: &Task, node: NodeId) {
        for bond in [Bond::Volumes, Bond::Stack] {
            let Some(position) = self.find(volumes, task, bond) else { continue };
            self.planned.insert(task.service_id, node);
            if let (_, Some(site)) = &mut self.known[position] {
                site.used.insert(node);
                if let Verdict::Fits(nodes) = &mut site.verdict {
                    nodes.retain(|fitting| *fitting == node);
                }
            }
        }
    }
}

/// Compares the needs of a group with the nodes.
pub(crate) struct Survey<'a, 's> {
    pub(crate) state: &'a State,
    pub(crate) volumes: &'a Volumes<'s>,
    pub(crate) loads: &'a Loads,
    pub(crate) planned: &'a HashMap<ServiceId, NodeId>,
}

impl Survey<'_, '_> {
    pub(crate) fn site(&self, group: &Group<'_>, bond: Bond) -> Site {
        let placements = group.members.iter().filter_map(|member| {
            let node = match bond {
                Bond::Volumes => self.planned.get(&member.id).copied(),
                Bond::Stack => self.last_node(member.id),
            };
            self.volumes.placement_of_member(member, node)
        });
        let mut used = BTreeSet::new();
        let mut with_data = BTreeSet::new();
        let noted = placements.inspect(|placement| {
            used.extend(&placement.nodes);
            with_data.extend(placement.nodes.iter().filter(|_| !placement.volumes.is_empty()));
        });
        let common = noted.reduce(Placement::and);
        Site { verdict: self.verdict(&group.members, common), used, with_data }
    }

    /// `common` has the nodes with the volumes of all members; `None` if all volumes are new.
    fn verdict(&self, members: &[&Service], common: Option<Placement>) -> Verdict {
        let mut nodes: Vec<&Node> = self.state.nodes().map(AsRef::as_ref).collect();
        if let Some(common) = common.as_ref().filter(|common| !common.nodes.is_empty()) {
            nodes.retain(|node| common.nodes.contains(&node.id));
        }
        let is_node_removed = nodes.is_empty();
        let has_ready_node = nodes.iter().any(|node| is_ready(node));
        for member in members {
            let spec = &member.spec.task;
            let requirements = Requirements::new(member.id, spec, &[]);
            nodes.retain(|node| requirements.suits(node));
        }
        let has_suitable_node = !nodes.is_empty() || is_node_removed;
        nodes.retain(|node| is_ready(node));
        match common {
            Some(common) if common.nodes.is_empty() && common.obstacle.is_none() => {
                Verdict::Unfit(Unfit::Split)
            }
            _ if !has_suitable_node => Verdict::Unfit(Unfit::Constraints),
            Some(common) if common.nodes.is_empty() || nodes.is_empty() => {
                Verdict::Waits(self.awaited(common))
            }
            // Without any ready node, no member can start.
            None if !has_ready_node => Verdict::Fits(BTreeSet::new()),
            None if nodes.is_empty() => Verdict::Unfit(Unfit::Constraints),
            Some(_) | None => {
                let fitting = self.with_room(members, &nodes);
                if fitting.is_empty() {
                    Verdict::Unfit(Unfit::Resources)
                } else {
                    Verdict::Fits(fitting)
                }
            }
        }
    }

    /// Reduces the placement of a waiting group to what it waits for.
    fn awaited(&self, mut common: Placement) -> Placement {
        common.nodes.retain(|id| self.state.node(*id).is_none_or(|node| !is_ready(node)));
        common.volumes.sort();
        common.volumes.dedup();
        common.volumes.truncate(NAMED_VOLUMES_MAX);
        common.lost.sort_by_cached_key(|lost| (lost.node, lost.name.clone()));
        common.lost.dedup();
        common
    }

    /// The nodes with room for all members. What a member already holds on a node counts as free.
    fn with_room(&self, members: &[&Service], nodes: &[&Node]) -> BTreeSet<NodeId> {
        let mut total = Resources::default();
        let mut held: HashMap<NodeId, Resources> = HashMap::new();
        let mut ports = vec![];
        for member in members {
            let reservations = &member.spec.task.resources.reservations;
            (0..member.spec.mode.replicas().unwrap_or(1)).for_each(|_| total.add(reservations));
            let tasks = || self.state.tasks_of_service(member.id);
            let assigned = tasks().filter(|task| task.holds_resources());
            let mut shares: Vec<_> = assigned
                .filter_map(|task| Some((task.node_id?, &task.spec.resources.reservations)))
                .collect();
            shares.extend(self.planned.get(&member.id).map(|node| (*node, reservations)));
            if shares.is_empty() {
                let waiting = tasks().filter(|task| task.is_runnable());
                ports.extend(waiting.flat_map(|task| fixed_host_ports(&task.host_ports)));
            }
            for (node, share) in shares {
                held.entry(node).or_default().add(share);
            }
        }
        let fitting = nodes.iter().filter(|node| {
            let mut needed = total.clone();
            if let Some(held) = held.get(&node.id) {
                needed.subtract(held);
            }
            let planned = PlannedNode::new(node, self.loads);
            planned.has_room(&needed) && ports.iter().all(|port| planned.is_port_free(*port))
        });
        fitting.map(|node| node.id).collect()
    }

    /// The node of the latest task of a service that has got one.
    fn last_node(&self, service: ServiceId) -> Option<NodeId> {
        self.planned.get(&service).copied().or_else(|| {
            let placed = self.state.tasks_of_service(service).filter(|task| task.node_id.is_some());
            placed.max_by_key(|task| (task.meta.creation(), task.id))?.node_id
        })
    }
}
