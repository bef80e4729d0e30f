//! The phases of a drain in which the node is still in service: waiting, moving and spreading.

use std::collections::BTreeSet;
use std::time::Duration;

use store::{Action, State, TRANSACTION_ACTIONS_MAX};
use types::change_plan::ObjectionKind;
use types::drain::{Drain, DrainPhase};
use types::node::{Availability, NodeState};
use types::rebalance::{Rebalancing, TaskMove};
use types::reboot::PendingReboot;
use types::update::UpdateOrder;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Cluster, Node, NodeId, Service, Task, TaskState, Timestamp};
use volumes::hostname;

use super::{DrainStep, Draining, healthy_replicas};
use crate::moves::{
    MoveRequest, has_ended, movable_volumes, moving_tasks, plan_move, tasks_to_stop,
};
use crate::{Stops, expected_moves, rebalancing_obstacle};

/// A member that has crashed is up again after some time, in which no object changes.
pub(crate) const REVIEW_PERIOD: Duration = Duration::from_secs(1);

impl Draining<'_> {
    pub(super) fn prepare(&self, new_id: &mut dyn FnMut() -> u64) -> DrainStep {
        if let Some(step) = self.follow_move() {
            return step;
        }
        if let Some(reason) = self.reason_to_begin_later() {
            return self.wait(&reason);
        }
        if let Some(step) = self.next_move(new_id) {
            return step;
        }
        let on_node = self.state.tasks_on_node(self.node.id).map(|task| &**task);
        let tasks = Vec::from_iter(on_node.filter(|task| task.is_runnable()));
        if let Some(step) = self.objection(&tasks).or_else(|| self.newcomer(&tasks)) {
            return step;
        }
        self.spread(&tasks).unwrap_or_else(|| self.begin_stop())
    }

    fn wait(&self, reason: &str) -> DrainStep {
        if self.drain.phase != DrainPhase::Waiting {
            return self.enter(DrainPhase::Waiting);
        }
        match self.pending(self.drain.step_timeout) {
            Some(end) => DrainStep::Wait {
                progress: format!("waiting, because {reason}"),
                until: Some(end.min(self.now.plus(REVIEW_PERIOD))),
            },
            None => self.refuse(reason),
        }
    }

    fn refuse(&self, reason: &str) -> DrainStep {
        let verb = if self.is_reboot() { "rebooted" } else { "drained" };
        self.fail(format!("it was not {verb}, because {reason}"))
    }

    /// The record for a phase that stops tasks, with the replicas that must return.
    fn stopping(&self, phase: DrainPhase) -> Drain {
        let mut drain = self.drain.in_phase(phase, self.now);
        for (service, count) in healthy_replicas(self.state, self.node) {
            let before = drain.replicas.entry(service).or_default();
            *before = count.max(*before);
        }
        drain
    }

    fn cluster_with(&self, moving: Option<VolumeMove>) -> Option<Action> {
        let mut cluster = Cluster::clone(self.state.cluster()?);
        cluster.volume_moves.extend(moving);
        Some(Action::Update(cluster.into()))
    }

    /// Waits for the end of the drain's own move.
    fn follow_move(&self) -> Option<DrainStep> {
        let id = self.drain.moves.last().filter(|_| self.drain.phase == DrainPhase::Moving)?;
        let moving = self.state.volume_moves().iter().find(|moving| moving.id == *id)?;
        let names = Vec::from_iter(moving.volumes.iter().cloned()).join(", ");
        let target = hostname(self.state, moving.to);
        if !has_ended(self.state, moving) {
            let progress = format!("moving {names} to {target}");
            return Some(DrainStep::Wait { progress, until: None });
        }
        // A move also fails if its volumes are removed meanwhile, which leaves nothing to do.
        let has_failed = moving.phase == MovePhase::Canceled
            && !movable_volumes(self.state, self.node).is_disjoint(&moving.volumes);
        has_failed.then(|| {
            let error = &moving.error;
            self.fail(format!("failed to move {names} to node {target}: {error}; the data stays"))
        })
    }

    fn reason_to_begin_later(&self) -> Option<String> {
        let own = self.node.id;
        if self.is_reboot() {
            let mut others = self.state.nodes().filter(|other| other.id != own);
            if let Some(other) = others.find(|other| is_rebooting(other)) {
                return Some(format!("node {} has not returned from its reboot", other.hostname()));
            }
            if self.node.status.state != NodeState::Ready {
                return Some(format!("the node is {}", self.node.status.state));
            }
            if let Some(reason) = self.missing_manager() {
                return Some(reason);
            }
        } else if !self.drain.moves_volumes {
            return None;
        }
        let mut moves = self.state.volume_moves().iter();
        let open = moves.find(|moving| {
            [moving.from, moving.to].contains(&own) && !has_ended(self.state, moving)
        })?;
        let names = Vec::from_iter(open.volumes.iter().cloned()).join(", ");
        Some(format!("the move of {names} has not ended"))
    }

    /// The volumes that have yet to move. The node reports the end of a move with a delay.
    pub(super) fn remaining_volumes(&self) -> BTreeSet<String> {
        if !self.drain.moves_volumes {
            return BTreeSet::new();
        }
        let mut names = movable_volumes(self.state, self.node);
        names.retain(|name| {
            let moves = self.state.volume_moves().iter();
            let mut switched = moves.filter(|moving| moving.phase == MovePhase::Switched);
            let last = switched.rfind(|moving| moving.volumes.contains(name));
            last.is_none_or(|moving| !self.drain.moves.contains(&moving.id))
        });
        names
    }

    /// Starts the first move that is possible now, or waits for one.
    fn next_move(&self, new_id: &mut dyn FnMut() -> u64) -> Option<DrainStep> {
        let mut postponed = None;
        for volume in &self.remaining_volumes() {
            // After an election, the best target may not have connected yet.
            if let Some(reason) = self.state.nodes().find_map(|node| unconfirmed(node)) {
                return Some(self.wait(&reason));
            }
            let request = MoveRequest { volume, from: Some(self.node.id), to: None };
            let obstacle = match plan_move(self.state, request, new_id(), self.now) {
                Err(problem) => self.wait(&problem),
                Ok(moving) => match self.objection(&tasks_to_stop(self.state, &moving)) {
                    Some(step) => step,
                    None => {
                        let mut drain = self.stopping(DrainPhase::Moving);
                        drain.moves.push(moving.id);
                        let cluster = self.cluster_with(Some(moving));
                        let actions = cluster.into_iter().chain([self.store(drain)]);
                        return Some(DrainStep::Change(actions.collect()));
                    }
                },
            };
            postponed.get_or_insert(obstacle);
        }
        postponed
    }

    /// The reaction to the first reason why these tasks must not stop now.
    fn objection(&self, tasks: &[&Task]) -> Option<DrainStep> {
        if self.drain.stops_anyway {
            return None;
        }
        let moving = moving_tasks(self.state, None);
        let stops = Stops::new(self.state, self.now).after(&moving);
        // A drain and a move keep the tasks of a migration by themselves.
        let mut objections = tasks.iter().flat_map(|task| stops.objections(task, None));
        let awaited =
            objections.find(|found| self.is_reboot() || found.kind != ObjectionKind::Migration);
        if let Some(found) = awaited {
            return Some(self.wait(&format!("{}; --stop-anyway would continue", found.reason)));
        }
        if let Some(reason) = unconfirmed_member(self.state, tasks) {
            return Some(self.wait(&reason));
        }
        let lost = stops.lost_majorities(tasks).pop_first()?;
        Some(self.refuse(&format!("{}; --stop-anyway would continue", lost.reason)))
    }

    /// Fails for a service with data that has come to the node after the request was checked.
    fn newcomer(&self, tasks: &[&Task]) -> Option<DrainStep> {
        let is_stranded = |task: &&&Task| {
            !self.drain.replicas.contains_key(&task.service_id)
                && task.slot != 0
                && !task.is_meant_to_complete()
                && task.spec.lasting_data().is_some()
        };
        // A task that has not created its volume yet will be moved after the drain.
        let is_checked = !self.is_reboot() && !self.drain.stops_anyway && !self.drain.moves_volumes;
        let task = tasks.iter().find(is_stranded).filter(|_| is_checked)?;
        Some(self.refuse(&format!("{} has put its data there meanwhile", task.name())))
    }

    /// Moves one replica of each service ahead that the drain would interrupt as a whole.
    fn spread(&self, tasks: &[&Task]) -> Option<DrainStep> {
        let ids = BTreeSet::from_iter(tasks.iter().map(|task| task.service_id));
        let services = ids.into_iter().filter_map(|id| self.state.service(id)).map(|own| &**own);
        let exposed = services.filter(|service| is_exposed(self.state, service, self.node.id));
        let (moving, resting): (Vec<_>, Vec<_>) =
            exposed.partition(|service| !service.rebalancing.moves.is_empty());
        let mut moves =
            if resting.is_empty() { vec![] } else { expected_moves(self.state, &resting) };
        moves.retain(|(task, _)| task.node_id == Some(self.node.id));
        let first_moves = resting.iter().filter_map(|service| {
            Some((*service, *moves.iter().find(|(task, _)| task.service_id == service.id)?))
        });
        let mut actions = vec![];
        for (service, (task, to)) in first_moves.take(TRANSACTION_ACTIONS_MAX - 1) {
            let Rebalancing { error, is_requested, .. } = &service.rebalancing;
            if self.drain.phase != DrainPhase::Spreading || error.is_empty() {
                let first = TaskMove { task: task.id, slot: task.slot, to, started_at: self.now };
                let rebalancing = Rebalancing {
                    moves: vec![first],
                    is_requested: *is_requested,
                    ..Rebalancing::default()
                };
                actions.push(Action::Update(Service { rebalancing, ..service.clone() }.into()));
            } else if !self.drain.stops_anyway {
                return Some(self.refuse(&format!("{error}; --stop-anyway would continue")));
            }
        }
        if !actions.is_empty() || (!moving.is_empty() && self.drain.phase != DrainPhase::Spreading)
        {
            actions.push(self.store(self.stopping(DrainPhase::Spreading)));
            return Some(DrainStep::Change(actions));
        }
        let progress = format!("moving a replica of {} ahead", moving.first()?.spec.name);
        // The rebalancer gives up a move that takes too long.
        Some(DrainStep::Wait { progress, until: None })
    }

    fn begin_stop(&self) -> DrainStep {
        let mut node = self.node.clone();
        node.drain = Some(self.stopping(DrainPhase::Stopping));
        match &self.drain.boot_id {
            Some(boot_id) => PendingReboot::begin(&mut node.spec, boot_id),
            None => node.spec.availability = Availability::Drain,
        }
        let actions = self.cluster_with(None).into_iter().chain([Action::Update(node.into())]);
        DrainStep::Change(actions.collect())
    }
}

fn is_rebooting(node: &Node) -> bool {
    let has_begun = |drain: &Drain| drain.awaits_boot() && drain.phase != DrainPhase::Waiting;
    node.drain.as_ref().is_some_and(has_begun)
        || matches!(PendingReboot::of(&node.spec), Ok(Some(_)))
}

/// Whether a service could answer throughout, but all its running tasks would stop with this node.
fn is_exposed(state: &State, service: &Service, node: NodeId) -> bool {
    let tasks = state.tasks_of_service(service.id);
    let mut serving =
        tasks.filter(|task| task.is_runnable() && task.status.state == TaskState::Running);
    service.spec.mode.replicas().is_some_and(|replicas| replicas > 1)
        && service.spec.update_config.order == UpdateOrder::StopFirst
        && serving.all(|task| task.node_id == Some(node))
        && rebalancing_obstacle(state, service).is_none()
}

/// Says that a node has not connected since the last election, and has not been missed yet either.
fn unconfirmed(node: &Node) -> Option<String> {
    let status = &node.status;
    (status.state == NodeState::Unknown && !status.is_unreachable && node.has_registered())
        .then(|| format!("node {} has not connected to the leader yet", node.hostname()))
}

/// Says that a member on which the sets of these tasks count may have failed with the last leader.
fn unconfirmed_member(state: &State, tasks: &[&Task]) -> Option<String> {
    let services = tasks.iter().filter_map(|task| state.service(task.service_id));
    let members = services.flat_map(|service| state.set_of(service));
    let peers = members.flat_map(|member| state.tasks_of_service(member.id));
    peers.filter(|peer| peer.is_runnable()).find_map(|peer| unconfirmed(state.node(peer.node_id?)?))
}

/// The drain that has started a move.
pub(crate) fn drain_of_move<'s>(state: &'s State, moving: &VolumeMove) -> Option<&'s Drain> {
    state.node(moving.from)?.drain.as_ref().filter(|drain| drain.moves.contains(&moving.id))
}

/// Whether the move of a drain keeps copying, because a member has failed since it began.
pub(crate) fn move_awaits_members(state: &State, moving: &VolumeMove, now: Timestamp) -> bool {
    if drain_of_move(state, moving).is_none_or(|drain| drain.stops_anyway) {
        return false;
    }
    let stops = Stops::new(state, now);
    let tasks = tasks_to_stop(state, moving);
    tasks.iter().any(|task| !stops.objections(task, None).is_empty())
        || unconfirmed_member(state, &tasks).is_some()
}
