//! Plans the update of a node, and names the services that would stay down.

use std::collections::{BTreeMap, BTreeSet};

use scheduler::{MoveRequest, Stops};
use store::{Action, State};
use types::container_spec::MountKind;
use types::node::{Availability, NodeState};
use types::volume_move::VolumeMove;
use types::{ChangePlan, Node, NodeId, Service, ServiceId, Task, TaskState};

use super::moves::{complete, refused};
use super::simulation::Simulation;
use super::{active_tasks, object_plans, plan_with_tasks, stopped_tasks};
use crate::{ControlApi, DrainedVolumes, Error};

impl ControlApi {
    /// Returns what the leader would do after this change of a node in `state`.
    pub(crate) fn plan_node(
        &self,
        state: &State,
        node: Node,
        volumes: DrainedVolumes,
    ) -> Result<ChangePlan, Error> {
        let mut ids = self.system.random();
        let mut simulation = Simulation::new(state, self.system.now(), &mut ids);
        if node.spec.availability == Availability::Drain {
            simulation.end_migrations();
        }
        pause_draining_nodes(&mut simulation, node.id)?;
        let moves = match volumes {
            DrainedVolumes::Move => self.move_all(&mut simulation, node.id)?,
            DrainedVolumes::Stay => vec![],
        };
        let emptied = simulation.state().node(node.id).ok_or(Error::NotReady)?;
        let changed = Node { spec: node.spec, ..Node::clone(emptied) };
        let risks = self.risks_of_node_update(simulation.state(), &changed)?;
        let mut plan = simulate_change(state, simulation, changed, &moves, self.system.now())?;
        let left = moves.iter().flat_map(|moving| self.risks_of_moving(state, moving));
        plan.warnings.extend(left.map(|risk| risk.to_string()));
        Ok(ChangePlan { risks, ..plan })
    }

    /// Moves all volumes away that services need, as a drain would, and returns these moves.
    fn move_all(
        &self,
        simulation: &mut Simulation<'_>,
        id: NodeId,
    ) -> Result<Vec<VolumeMove>, Error> {
        let state = simulation.state();
        let node = state.node(id).ok_or(Error::NotReady)?;
        let mut moves: Vec<VolumeMove> = vec![];
        for volume in &scheduler::movable_volumes(state, node) {
            if moves.iter().any(|moving| moving.volumes.contains(volume)) {
                continue;
            }
            let request = MoveRequest { volume, from: Some(id), to: None };
            let now = self.system.now();
            let moving = scheduler::plan_move(simulation.state(), request, self.new_move_id(), now)
                .map_err(Error::Precondition)?;
            complete(simulation, (moving.clone(), None))?;
            moves.push(moving);
        }
        Ok(moves)
    }
}

/// Keeps replacements from the other nodes that are about to be drained for longer than a reboot.
fn pause_draining_nodes(simulation: &mut Simulation<'_>, own: NodeId) -> Result<(), Error> {
    let state = simulation.state().clone();
    for other in state.nodes().filter(|other| other.id != own && other.is_about_to_drain()) {
        let reboots = other.drain.as_ref().is_some_and(|drain| drain.boot_id.is_some());
        if !reboots && other.spec.availability == Availability::Active {
            let mut paused = Node::clone(other);
            paused.spec.availability = Availability::Pause;
            simulation.apply(vec![Action::Update(paused.into())]).map_err(refused)?;
        }
    }
    Ok(())
}

/// The plan for the change of a node after `moves`, without its risks.
fn simulate_change(
    state: &State,
    mut simulation: Simulation<'_>,
    node: Node,
    moves: &[VolumeMove],
    now: types::Timestamp,
) -> Result<ChangePlan, Error> {
    let id = node.id;
    // A global service may start a task on the node even if it has none there now.
    for service in state.services().filter(|service| service.spec.mode.is_global()) {
        simulation.include(service);
    }
    let proxy_warning = last_proxy_warning(state, &node);
    // Constraints see the role, which follows the spec a moment later.
    let actions = [Action::Update(Node { role: node.spec.role, ..node }.into())];
    let changed = simulation.begin(&actions).map_err(refused)?;
    let objects = object_plans(state, &changed, &actions);
    let after = simulation.run();
    let tasks = state.tasks_on_node(id).chain(after.tasks_on_node(id));
    let node_services = tasks.filter_map(|task| state.service(task.service_id));
    let services: BTreeMap<ServiceId, _> =
        node_services.map(|service| (service.id, service)).collect();
    let mut plan = plan_with_tasks(state, &after, &services.keys().copied().collect(), objects);
    let moving = scheduler::moving_tasks(state, None);
    let stops = Stops::new(state, now).after(&moving);
    let mut objections = BTreeSet::new();
    let mut all_stopped: Vec<&Task> = vec![];
    for service in services.values() {
        let mut outages = outages(state, &after, service, id);
        let mut stopped = stopped_tasks(state, &after, service.id);
        stopped.retain(|task| task.node_id == Some(id));
        let stays_down = !outages.is_empty()
            && stopped.iter().any(|task| task.status.state == TaskState::Running)
            && !active_tasks(&after, service.id).values().any(|task| task.holds_resources());
        let no_node = stays_down.then(|| outages.remove(0));
        objections.extend(stopped.iter().flat_map(|task| stops.objections(task, no_node.clone())));
        plan.warnings.extend(outages);
        all_stopped.extend(stopped);
    }
    // The tasks of each move stop by themselves, and the remaining ones together.
    for tasks in moves.iter().map(|moving| scheduler::tasks_to_stop(state, moving)) {
        objections.extend(stops.lost_majorities(&tasks));
        all_stopped.retain(|stopped| tasks.iter().all(|task| task.id != stopped.id));
    }
    objections.extend(stops.lost_majorities(&all_stopped));
    plan.objections = objections.into_iter().collect();
    plan.warnings.extend(proxy_warning);
    plan.warnings.sort_unstable();
    Ok(plan)
}

/// The warning if this change of a node stops the last running proxy, which serves the routes.
fn last_proxy_warning(state: &State, changed: &Node) -> Option<String> {
    let (route, _) = state.routes().next()?;
    // Whether a node has a proxy can depend on its role, which follows the spec a moment later.
    let after = Node { role: changed.spec.role, ..changed.clone() };
    let mut proxies = state.proxy_nodes().filter(|node| node.status.state != NodeState::Down);
    let is_last = proxies.next()?.id == changed.id && proxies.next().is_none();
    (is_last && !state.has_proxy(&after)).then(|| {
        format!(
            "no route will be served, such as {}: this is the last node with a proxy; label \
             another one, or use `swarmctl update --route-constraint`",
            route.name()
        )
    })
}

/// Warnings that explain why tasks that a service had on this node would run nowhere.
fn outages(before: &State, after: &State, service: &Service, node: NodeId) -> Vec<String> {
    let name = &service.spec.name;
    let remaining = active_tasks(after, service.id);
    if service.spec.mode.is_global() {
        if !remaining.is_empty() || active_tasks(before, service.id).is_empty() {
            return vec![];
        }
        let volumes = volumes_clause(service);
        return vec![format!("service {name} will stay down: it runs on no other node{volumes}")];
    }
    let was_here =
        |slot| before.tasks_in_slot(service.id, slot).any(|task| task.node_id == Some(node));
    // An active task holds resources as soon as it is assigned to a node.
    let waiting = remaining.values().filter(|task| !task.holds_resources() && was_here(task.slot));
    let reasons: BTreeSet<_> = waiting.map(|task| &task.status.err).collect();
    let running = remaining.values().filter(|task| task.holds_resources()).count();
    let effect = match running {
        0 => "stay down".to_owned(),
        _ => format!("run {running} of {} tasks", remaining.len()),
    };
    let line = |reason| format!("service {name} will {effect}: {reason}");
    reasons.into_iter().map(line).collect()
}

/// The end of a sentence that names the volumes of a service, if it has any.
fn volumes_clause(service: &Service) -> String {
    let mounts = service.spec.task.container.mounts.iter();
    let named = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
    let names: Vec<&str> = named.map(|mount| &*mount.source).collect();
    match names[..] {
        [] => String::new(),
        [only] => format!(", and uses volume {only}"),
        _ => format!(", and uses volumes {}", names.join(", ")),
    }
}
