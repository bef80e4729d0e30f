//! Stores the drains and reboots that the leader carries out, and judges the departure of a node.

use std::time::Duration;

use scheduler::DrainStep;
use store::{Action, State, without_delaying_raft};
use types::change_plan::ObjectionKind;
use types::drain::{Drain, DrainPhase};
use types::node::{Availability, NodeState};
use types::reboot::BootId;
use types::{ChangePlan, Cluster, FEATURE_LEVEL, Node, NodeId, Timestamp, feature_level};

use crate::risks::consent;
use crate::{ControlApi, Error, Invalid, Stopping, key, stops};

/// The fate of the volumes that services need on a drained node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainedVolumes {
    Stay,
    Move,
}

/// The request for a drain or a reboot.
#[derive(Clone, Debug)]
pub struct DrainOrder {
    pub volumes: DrainedVolumes,
    pub stopping: Stopping,
    /// For a reboot, the present boot ID of the machine.
    pub boot_id: Option<BootId>,
    pub step_timeout: Duration,
}

impl ControlApi {
    /// Stores a drain or a reboot together with its first step. A repetition continues the stored one.
    ///
    /// # Errors
    /// Fails if a drain would leave a service down, or if the stops would cost a set its majority.
    pub async fn drain_node(&self, key: &str, order: DrainOrder) -> Result<(), Error> {
        if order.boot_id.is_some() && order.volumes == DrainedVolumes::Move {
            return Err(Invalid::new("MoveVolumes", "a reboot moves no volumes").into());
        }
        self.propose_with_retries(|| {
            let state = self.state();
            let stored = key::node(&state, key, self.membership.self_id())?;
            let Some(drain) = self.requested_drain(&state, stored, &order)? else {
                return Ok((vec![], ()));
            };
            let node = Node { drain: Some(drain), ..Node::clone(stored) };
            let now = self.system.now();
            match scheduler::drain_step(&state, &node, now, &mut || self.new_move_id()) {
                Some(DrainStep::Change(actions)) => Ok((actions, ())),
                Some(DrainStep::Wait { .. }) | None => Ok((vec![Action::Update(node.into())], ())),
            }
        })
        .await
    }

    /// The record for an order; `None` if the stored one already does that.
    fn requested_drain(
        &self,
        state: &State,
        node: &Node,
        order: &DrainOrder,
    ) -> Result<Option<Drain>, Error> {
        let recovered_at = state.cluster().ok_or(Error::NotReady)?.access.recovered_at;
        let moves_volumes = order.volumes == DrainedVolumes::Move;
        let stops_anyway = order.stopping == Stopping::Anyway;
        let stored = node.drain.as_ref().filter(|drain| drain.recovered_at == recovered_at);
        let open = stored.filter(|drain| drain.phase.is_preparing() || drain.awaits_boot());
        let is_same = |drain: &&Drain| {
            let lasts = if order.boot_id.is_some() {
                drain.phase != DrainPhase::Failed
            } else {
                !drain.phase.has_ended() && node.spec.availability == Availability::Drain
            };
            (lasts || open.is_some())
                && drain.boot_id == order.boot_id
                && drain.moves_volumes == moves_volumes
        };
        if let Some(drain) = stored.filter(is_same) {
            let is_overruled = stops_anyway && !drain.stops_anyway && open.is_some();
            return Ok(is_overruled.then(|| Drain { stops_anyway, ..drain.clone() }));
        }
        let name = node.hostname();
        if let Some(drain) = open {
            let work = if drain.boot_id.is_some() { "reboot" } else { "drain" };
            return Err(Error::Precondition(format!(
                "another {work} of node {name} has not ended: wait for it, or cancel it with \
                 `swarmctl node update --availability active {name}`"
            )));
        }
        // The node must understand the order in its notice.
        if order.boot_id.is_some() && feature_level::of_node(node) < Some(FEATURE_LEVEL) {
            let problem = format!("node {name} has an earlier release: run `swarmctl upgrade`");
            return Err(Error::Precondition(problem));
        }
        self.check_drain(state, node, order)?;
        Ok(Some(Drain {
            since: self.system.now(),
            moves_volumes,
            stops_anyway,
            boot_id: order.boot_id.clone(),
            step_timeout: order.step_timeout,
            replicas: scheduler::healthy_replicas(state, node),
            recovered_at,
            ..Drain::default()
        }))
    }

    /// Fails for the objections that no wait would end.
    fn check_drain(&self, state: &State, node: &Node, order: &DrainOrder) -> Result<(), Error> {
        let mut plan = self.plan_drain(state, node, order.volumes)?;
        let is_reboot = order.boot_id.is_some();
        plan.objections.retain(|objection| match objection.kind {
            _ if order.stopping == Stopping::Anyway => false,
            ObjectionKind::MemberDown | ObjectionKind::Migration => false,
            // The node returns by itself.
            ObjectionKind::NoNode => !is_reboot,
            ObjectionKind::Majority => true,
        });
        let first = match order.volumes {
            _ if is_reboot => "move one of them with `swarmctl volume move`, or ",
            DrainedVolumes::Stay => stops::moving_remedy(state, node),
            DrainedVolumes::Move => "",
        };
        stops::refuse(&plan.objections, &format!("{first}accept that with --stop-anyway"))?;
        consent::check(&plan.risks)
    }

    fn plan_drain(
        &self,
        state: &State,
        node: &Node,
        volumes: DrainedVolumes,
    ) -> Result<ChangePlan, Error> {
        let drained = drained(node);
        without_delaying_raft(state.tasks_count(), || self.plan_node(state, drained, volumes))
    }

    /// A line that says what the drain of a node is doing. It is `None` between two steps.
    #[must_use]
    pub fn drain_progress(&self, node: &Node) -> Option<String> {
        // The step is not stored, so its move needs no ID.
        match scheduler::drain_step(&self.state(), node, self.system.now(), &mut || 0)? {
            DrainStep::Wait { progress, .. } => Some(progress),
            DrainStep::Change(_) => None,
        }
    }

    /// Returns what would happen to the tasks if a node left the swarm.
    ///
    /// # Errors
    /// Fails without a quorum.
    pub async fn plan_departure(&self, id: NodeId) -> Result<ChangePlan, Error> {
        self.catch_up().await.map_err(|_| Error::NotReady)?;
        let state = self.state();
        let node = key::node(&state, id.as_str(), self.membership.self_id())?;
        self.plan_drain(&state, node, DrainedVolumes::Stay)
    }

    /// Permits a node to leave the swarm, which stops all its tasks at once.
    ///
    /// # Errors
    /// Fails for any objection, because the node waits for nothing.
    pub async fn permit_departure(&self, id: NodeId) -> Result<(), Error> {
        self.catch_up().await.map_err(|_| Error::NotReady)?;
        self.propose_with_retries(|| {
            let state = self.state();
            let node = key::node(&state, id.as_str(), self.membership.self_id())?;
            // The managers have given up the tasks of a node that is down.
            if node.status.state == NodeState::Down {
                return Ok((vec![], ()));
            }
            let remedy = format!(
                "first run `swarmctl node update --availability drain --move-volumes --wait {}` on a \
                 manager, or accept that with --stop-anyway, in Docker's client with --force",
                node.hostname()
            );
            let plan = self.plan_drain(&state, node, DrainedVolumes::Stay)?;
            stops::refuse(&plan.objections, &remedy)?;
            if !stops::has_member(&state, node) {
                return Ok((vec![], ()));
            }
            // From now on, its members count as down, so that no other stop relies on them.
            let cluster = state.cluster().ok_or(Error::NotReady)?.clone();
            Ok((vec![Action::Update(cluster.into()), Action::Update(drained(node).into())], ()))
        })
        .await
    }
}

fn drained(node: &Node) -> Node {
    let mut drained = node.clone();
    drained.spec.availability = Availability::Drain;
    drained
}

/// Ends the drain of a node, and its move, if a user has set the availability. Until the drain changes
/// the availability, the request for `active` is one that changes nothing.
pub(super) fn cancel_if_overruled(
    old: &Node,
    new: &mut Node,
    cluster: &mut Cluster,
    now: Timestamp,
) {
    let is_confirmed = new.spec == old.spec && old.spec.availability != Availability::Drain;
    let is_overruled =
        new.spec.availability != old.spec.availability || (is_confirmed && old.is_about_to_drain());
    if let Some(drain) = new.drain.take_if(|_| is_overruled) {
        scheduler::cancel_moves_of_drain(cluster, &drain, now);
    }
}
