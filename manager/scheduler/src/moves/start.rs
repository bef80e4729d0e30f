//! Decides whether a volume may move, which other volumes must move with it, and where to.

use std::collections::BTreeSet;

use store::State;
use types::constraint::all_match;
use types::deployment::Phase;
use types::network::PublishedPort;
use types::node::{Availability, NodeState};
use types::resources::Resources;
use types::stack::volumes::Derived;
use types::task::RestartCondition;
use types::volume::can_name;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Service, ServiceId, TaskSpec, Timestamp};
use volumes::{
    Effect, Event, VolumeCopy, Volumes, has_node_in_name, has_task_in_name, hostname, is_single,
    name_on, named_volumes, runs_on_one_node,
};

use super::nodes::new_move;
use crate::filter::{RejectionCounts, Requirements};
use crate::load::{Loads, PlannedNode};
use crate::sets::Occupancy;

/// Maximum number of stored moves. They are in the cluster object, which updates write as a whole.
const MOVES_MAX: usize = 1_000;
/// Maximum number of nodes that an error names.
const NAMED_NODES_MAX: usize = 5;

/// The request of a user to move a volume.
#[derive(Clone, Copy, Debug)]
pub struct MoveRequest<'a> {
    pub volume: &'a str,
    /// `None` for the only node with the volume.
    pub from: Option<NodeId>,
    /// `None` for the node that `best_target` selects.
    pub to: Option<NodeId>,
}

/// Returns a new move with this ID, or the stored one that already does what is requested.
///
/// # Errors
/// Names the obstacle for the user.
pub fn plan_move(
    state: &State,
    request: MoveRequest<'_>,
    id: u64,
    now: Timestamp,
) -> Result<VolumeMove, String> {
    let volume = request.volume;
    let model = Volumes::new(state);
    let (source, copy) = find_source(state, &model, request)?;
    let effect = Event::Move.effect(copy.state);
    if effect != Effect::Begin
        && let Some(moving) = model.open_moves_of(volume, source.id).last()
    {
        let target = hostname(state, moving.to);
        if effect == Effect::Join
            && !moving.phase.is_decided()
            && request.to.is_none_or(|to| to == moving.to)
        {
            return Ok(moving.clone());
        }
        return Err(format!(
            "the move of volume {volume} to node {target} has not ended: try again later"
        ));
    }
    if request.to == Some(source.id) {
        return Err(format!("volume {volume} is already on node {}", source.hostname()));
    }
    let cannot_move = |problem: String| format!("cannot move volume {volume}: {problem}");
    check_can_move_volumes(source).map_err(cannot_move)?;
    let bundle = Bundle::of(state, source, [volume.to_owned()].into())?;
    let is_moving =
        |name: &&String| Event::Move.effect(model.state(name, source.id)) != Effect::Begin;
    if let Some(other) = bundle.volumes.iter().find(is_moving) {
        return Err(format!(
            "a task needs volume {volume} together with {other}, whose move has not ended: try \
             again later"
        ));
    }
    let to = best_target(state, &bundle, request.to).map_err(cannot_move)?;
    check_room(state)?;
    Ok(new_move(id, bundle.volumes, source.id, to, now))
}

/// Fails if no further move can be stored.
pub(super) fn check_room(state: &State) -> Result<(), String> {
    if state.volume_moves().len() < MOVES_MAX {
        return Ok(());
    }
    Err(format!(
        "the swarm remembers {MOVES_MAX} moves of volumes: lower --task-history-limit, so that it \
         forgets earlier ones"
    ))
}

/// The warning for a move whose target has room for each of its services, but not for all at once.
#[must_use]
pub fn move_warning(state: &State, id: u64) -> Option<String> {
    let mut moves = state.volume_moves().iter();
    let moving = moves.find(|moving| moving.id == id && !moving.phase.is_decided())?;
    let target = state.node(moving.to)?;
    // Volumes that no longer form a bundle cancel their move, which then reports the reason.
    let bundle = Bundle::of(state, state.node(moving.from)?, moving.volumes.clone()).ok()?;
    bundle.exceeds_room(state, target).then(|| {
        format!(
            "node {} has insufficient resources for all services of {}, so some of their tasks will \
             wait: lower their reservations, or move the data to another node",
            target.hostname(),
            Vec::from_iter(moving.volumes.iter().map(|name| format!("volume {name}"))).join(", ")
        )
    })
}

/// The volumes that must leave a node so that their services can run without it.
#[must_use]
pub fn movable_volumes(state: &State, node: &Node) -> BTreeSet<String> {
    let model = Volumes::new(state);
    let mut names = model.needed_on(node);
    names.retain(|name| {
        model.copy(name, node.id).has_local_data()
            && model.needs(name, node.id).any(|(_, mount)| !has_node_in_name(mount))
    });
    names
}

fn find_source<'s>(
    state: &'s State,
    model: &Volumes<'s>,
    request: MoveRequest<'_>,
) -> Result<(&'s Node, VolumeCopy<'s>), String> {
    let volume = request.volume;
    let copies = model
        .copies(volume)
        .into_iter()
        .filter(|copy| copy.has_local_data() && request.from.is_none_or(|from| from == copy.node));
    let holders: Vec<_> =
        copies.filter_map(|copy| Some((&**state.node(copy.node)?, copy))).collect();
    match (holders.as_slice(), request.from) {
        (&[only], _) => Ok(only),
        ([], Some(from)) => {
            Err(format!("node {} has no volume {volume} of its own", hostname(state, from)))
        }
        ([], None) => Err(format!("no node has a volume {volume} of its own")),
        (several, _) => {
            let hostnames = several.iter().take(NAMED_NODES_MAX).map(|(node, copy)| {
                let name = node.hostname();
                match copy.last_slots().first() {
                    Some(last) => format!("{name} (last used by {}.{})", last.service, last.slot),
                    None => name,
                }
            });
            let names = hostnames.collect::<Vec<_>>().join(", ");
            Err(format!(
                "{} nodes have a volume {volume}: select one with --from, such as {names}",
                several.len()
            ))
        }
    }
}

/// The suitable node with the fewest active tasks, and of equal ones that with the lowest ID. Nodes
/// with room for all services at once come first, then those with the fewest members of their set,
/// and then those with other data of a stack that has Compose's rules.
pub(super) fn best_target(
    state: &State,
    bundle: &Bundle<'_>,
    requested: Option<NodeId>,
) -> Result<NodeId, String> {
    let is_requested = |id: NodeId| requested.is_none_or(|to| to == id);
    let model = Volumes::new(state);
    let near = bundle.nodes_of_stack(&model);
    let services = Vec::from_iter(bundle.users.iter().map(|user| user.service));
    let arriving = |member| arrivals(state, &model, member);
    let members = Occupancy::around(state, &model, &services, arriving).unwrap_or_default();
    let mut suitable = vec![];
    let mut reasons = vec![];
    for node in state.nodes().filter(|node| Some(node.id) != bundle.source && is_requested(node.id))
    {
        let mut names = bundle.volumes.iter();
        let checked = match names.find(|name| model.open_moves_of(name, node.id).next().is_some()) {
            Some(name) => {
                Err(format!("node {} has not finished a move of volume {name}", node.hostname()))
            }
            None if requested.is_none() && bundle.source.is_some() && node.is_about_to_drain() => {
                Err(format!("node {} is about to be drained", node.hostname()))
            }
            None => bundle.check_target(state, node),
        };
        match checked {
            Ok(active_tasks) => {
                let is_full = bundle.exceeds_room(state, node);
                let is_far = !near.contains(&node.id);
                suitable.push((is_full, members.on(node.id), is_far, active_tasks, node.id));
            }
            Err(reason) => reasons.push(reason),
        }
    }
    reasons.truncate(NAMED_NODES_MAX);
    match suitable.into_iter().min() {
        Some((.., node)) => Ok(node),
        None if reasons.is_empty() => Err("the swarm has no other node".to_owned()),
        None => Err(reasons.join("; ")),
    }
}

/// The targets of the moves that bring a task of a service to a node on which it does not run yet.
fn arrivals(state: &State, model: &Volumes<'_>, service: ServiceId) -> Vec<NodeId> {
    let is_on_its_way = |moving: &&VolumeMove| {
        let mut tasks = state.tasks_of_service(service).filter(|task| task.is_runnable());
        let mut users = moving.volumes.iter().flat_map(|name| {
            [moving.from, moving.to].into_iter().flat_map(|node| model.needs(name, node))
        });
        let is_open = match moving.phase {
            MovePhase::Copying | MovePhase::Stopping => true,
            MovePhase::Switched => tasks.any(|task| task.node_id.is_none()),
            MovePhase::Canceled => false,
        };
        is_open && users.any(|(user, _)| user.id == service)
    };
    state.volume_moves().iter().filter(is_on_its_way).map(|moving| moving.to).collect()
}

pub(super) fn check_can_move_volumes(node: &Node) -> Result<(), String> {
    if node.status.state != NodeState::Ready {
        return Err(format!("node {} is {}", node.hostname(), node.status.state));
    }
    Ok(())
}

/// Volumes that must stay together, with the services that use them.
pub(super) struct Bundle<'s> {
    pub(super) volumes: BTreeSet<String>,
    /// `None` if the volumes come from a backup.
    source: Option<NodeId>,
    users: Vec<VolumeUser<'s>>,
    /// Under Compose's rules, all members of the groups that move, also those without volumes.
    pub(super) companions: BTreeSet<ServiceId>,
    /// The services of a stack that moves as a whole. The user has copied their absolute paths.
    of_stack: Vec<&'s Service>,
}

/// A task that mounts volumes of the source: an existing one, or the next one of a service.
struct VolumeUser<'s> {
    service: &'s Service,
    spec: &'s TaskSpec,
    host_ports: &'s [PublishedPort],
    /// Whether it is an active task of a job that must not run again.
    is_single_attempt: bool,
    /// Its volumes on the source.
    volumes: BTreeSet<String>,
}

impl<'s> Bundle<'s> {
    /// Adds the volumes that tasks need together with the given ones.
    ///
    /// # Errors
    /// If one of these tasks cannot follow them.
    pub(super) fn of(
        state: &'s State,
        source: &Node,
        mut volumes: BTreeSet<String>,
    ) -> Result<Self, String> {
        let mut remaining = all_users(state, source);
        let mut users = vec![];
        let model = Volumes::new(state);
        let mut companions = BTreeSet::new();
        while let Some(index) = remaining.iter().position(|user| {
            !user.volumes.is_disjoint(&volumes) || companions.contains(&user.service.id)
        }) {
            let user = remaining.swap_remove(index);
            if !companions.contains(&user.service.id) {
                companions.extend(model.companions(user.service).iter().map(|member| member.id));
            }
            let is_global = user.service.spec.mode.is_global();
            if is_global || named_volumes(user.spec).any(has_node_in_name) {
                let service = &user.service.spec.name;
                let node = source.hostname();
                let names = Vec::from_iter(user.volumes).join(", ");
                return Err(format!(
                    "cannot move {names}: service {service} is global or has the node in the name \
                     of a volume, so it would start without its data on node {node}"
                ));
            }
            if user.is_single_attempt {
                let names = Vec::from_iter(user.volumes).join(", ");
                return Err(format!(
                    "cannot move {names}: job {} is running and must not restart: wait for its \
                     end, or remove it",
                    user.service.spec.name
                ));
            }
            volumes.extend(user.volumes.iter().cloned());
            users.push(user);
        }
        Ok(Self { volumes, source: Some(source.id), users, companions, of_stack: vec![] })
    }

    /// The volumes of one slot, which come from a backup, with the services that will use them.
    pub(super) fn of_restore(services: &[&'s Service], volumes: &BTreeSet<String>) -> Self {
        let user = |service: &'s Service| VolumeUser {
            service,
            spec: &service.spec.task,
            host_ports: &[],
            is_single_attempt: false,
            volumes: volumes.clone(),
        };
        let users = services.iter().copied().map(user).collect();
        Self {
            volumes: volumes.clone(),
            source: None,
            users,
            companions: BTreeSet::new(),
            of_stack: vec![],
        }
    }

    pub(super) fn without_volumes(source: NodeId) -> Self {
        Self { source: Some(source), ..Self::of_restore(&[], &BTreeSet::new()) }
    }

    pub(super) fn add_stack(&mut self, members: &[&'s Service]) {
        self.of_stack = members.to_vec();
    }

    fn nodes_of_stack(&self, model: &Volumes<'_>) -> BTreeSet<NodeId> {
        let first = self.users.first().into_iter();
        let services = first.flat_map(|user| model.compose_services_beside(user.service));
        services.flat_map(|service| model.data_of(service)).map(|(_, node)| node).collect()
    }

    /// Checks that a node can take the volumes and their tasks. Returns the number of active tasks
    /// that it already has.
    pub(super) fn check_target(&self, state: &State, node: &Node) -> Result<u64, String> {
        check_can_move_volumes(node)?;
        let name = node.hostname();
        if node.spec.availability != Availability::Active {
            return Err(format!("the availability of node {name} is {}", node.spec.availability));
        }
        let model = Volumes::new(state);
        if let Some(volume) =
            self.volumes.iter().find(|volume| model.copy(volume, node.id).is_listed())
        {
            return Err(format!("node {name} already has a volume {volume}"));
        }
        for member in self.companions.iter().filter_map(|id| state.service(*id)) {
            let follows = self.of_stack.iter().any(|other| other.id == member.id);
            if let Some(source) = model.bind_outside(member, node.id).filter(|_| !follows) {
                return Err(format!(
                    "service {} has data in bind mount {source}, which cannot move: copy it, and \
                     use `swarmctl stack move`",
                    member.spec.name
                ));
            }
        }
        for user in self.users.iter().filter(|_| self.source.is_some()) {
            if let Some(path) = model
                .bind_outside(user.service, node.id)
                .filter(|_| !self.companions.contains(&user.service.id))
            {
                return Err(format!(
                    "service {} has data in bind mount {path}, which cannot move: copy it, and add \
                     the constraint node.hostname=={name}",
                    user.service.spec.name
                ));
            }
        }
        let loads = Loads::of(state.tasks_on_node(node.id));
        let planned = PlannedNode::new(node, &loads);
        let users = self.users.iter().map(|user| (user.service, user.spec, user.host_ports));
        let tasks = self.of_stack.iter().flat_map(|member| {
            let on_source = state
                .tasks_of_service(member.id)
                .filter(|task| task.is_runnable() && task.node_id == self.source);
            on_source.map(move |task| (*member, &*member.spec.task, &task.host_ports[..]))
        });
        for (service, spec, host_ports) in users.chain(tasks) {
            let requirements = Requirements::new(service.id, spec, host_ports);
            if requirements.check(planned).is_err() {
                let problem = RejectionCounts::of(&requirements, [planned]).explain();
                return Err(format!(
                    "service {} cannot run on node {name}: {problem}",
                    service.spec.name
                ));
            }
        }
        Ok(loads.active_tasks(node.id))
    }

    fn exceeds_room(&self, state: &State, node: &Node) -> bool {
        let loads = Loads::of(state.tasks_on_node(node.id));
        !PlannedNode::new(node, &loads).has_room(&self.reservations())
    }

    /// The sum of the reservations of the single services, which will run at the same time.
    fn reservations(&self) -> Resources {
        let mut counted = BTreeSet::new();
        let mut total = Resources::default();
        for user in &self.users {
            let spec = &user.service.spec;
            if is_single(spec) && !spec.mode.is_job() && counted.insert(user.service.id) {
                total.add(&user.spec.resources.reservations);
            }
        }
        total
    }
}

/// The volumes that some services have on a node.
pub(super) fn volumes_of(state: &State, node: &Node, services: &[&Service]) -> BTreeSet<String> {
    let mut users = all_users(state, node);
    users.retain(|user| services.iter().any(|service| service.id == user.service.id));
    users.into_iter().flat_map(|user| user.volumes).collect()
}

/// The users of a node's volumes: its tasks that have or will have a successor, and the services
/// that could start a task there. A global service only counts while it has a runnable task.
fn all_users<'s>(state: &'s State, node: &Node) -> Vec<VolumeUser<'s>> {
    let mut copies = Volumes::new(state).copies_on(node.id);
    copies.retain(|_, copy| copy.has_local_data());
    let mut users = vec![];
    for task in state.tasks_on_node(node.id) {
        let Some(service) = state.service(task.service_id) else { continue };
        let has_current_mounts = service.spec.task.container.mounts == task.spec.container.mounts;
        let successor_may_mount = has_current_mounts && !service.spec.mode.is_global();
        if task.is_runnable() || successor_may_mount {
            let mounts = named_volumes(&task.spec).filter(|mount| !has_task_in_name(mount));
            let names = mounts.filter_map(|mount| name_on(node, mount, task));
            // The target must suit the replacement of this task, which usually has the present spec
            // of the service. But if an update has yet to replace the task, because it runs other
            // work or on a node that is now excluded, its replacement inherits its old spec.
            let present_spec = &service.spec.task;
            let is_up_to_date = task.spec.is_same_work(present_spec)
                && all_match(&present_spec.placement.constraints, node);
            // An update that only waits for the volume replaces the task as soon as it stops.
            let update_follows = || {
                has_current_mounts
                    && matches!(service.phase(), Phase::Rolling | Phase::Returning)
                    && crate::Successors::new(state, service).obstacle(task).is_some()
            };
            let keeps_spec = task.is_runnable() && !is_up_to_date && !update_follows();
            let spec = if keeps_spec { &task.spec } else { present_spec };
            let is_running_job =
                task.job_iteration.is_some() && task.is_runnable() && task.holds_resources();
            let is_single_attempt =
                is_running_job && task.spec.restart_policy.condition == RestartCondition::None;
            users.push(VolumeUser {
                service,
                spec,
                host_ports: &task.host_ports,
                is_single_attempt,
                volumes: names.filter(|name| copies.contains_key(name.as_str())).collect(),
            });
        }
    }
    for service in state.services().filter(|service| !service.spec.mode.is_global()) {
        let spec = &service.spec;
        let mut names = Vec::from_iter(named_volumes(&spec.task).map(|mount| mount.source.clone()));
        if spec.task.rules().keeps_sharers_together() && runs_on_one_node(spec) {
            // The volumes of its slots belong to the group, even while it has no tasks.
            let own = copies.keys().filter(|name| {
                named_volumes(&spec.task).any(|mount| {
                    Derived::of(&mount.source).is_some() && can_name(&mount.source, name)
                })
            });
            names.extend(own.map(|name| (*name).to_owned()));
        }
        users.push(VolumeUser {
            service,
            spec: &service.spec.task,
            host_ports: &[],
            is_single_attempt: false,
            volumes: names.into_iter().filter(|name| copies.contains_key(name.as_str())).collect(),
        });
    }
    users.retain(|user| !user.volumes.is_empty());
    users
}
