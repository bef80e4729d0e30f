//! The control loop that carries out the stored [drains and reboots](types::drain).
//!
//! ```text
//! Waiting      for the objections of `Stops`; a reboot also for other reboots, and for the managers
//! Moving       one volume at a time, if the record asks for it; each move waits like the drain
//! Spreading    one replica moves ahead, of each service whose replicas would all stop together
//! Stopping     the availability is `drain`, and the orchestrator replaces the tasks
//! Rebooting    the notice says "reboot if your boot ID is still X"; the dispatcher sees the new one
//! Recovering   until the services have as many healthy tasks as before
//! ```
//!
//! Each step only depends on the stored state, so a new leader continues every drain. The first three
//! phases alternate until nothing is left to prepare. A step that stops tasks also writes the cluster
//! object, so that it conflicts with any other decision that has counted on these tasks.

mod preparation;
mod progress;

use std::collections::BTreeSet;
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::drain::{Drain, DrainPhase};
use types::node::NodeState;
use types::reboot::PendingReboot;
use types::{Cluster, Node, NodeId, Timestamp};

pub(crate) use self::preparation::{REVIEW_PERIOD, drain_of_move, move_awaits_members};
pub use self::progress::healthy_replicas;
use crate::moves::cancel_moves_of_drain;

/// Time for which clients can read the result.
const RESULT_KEPT: Duration = Duration::from_hours(1);
/// The least time that a machine gets to begin its reboot.
const REBOOT_TIME_MIN: Duration = Duration::from_mins(1);

/// Advances the drains and reboots, and deletes their records some time after their end.
#[derive(Debug, Default)]
pub struct Drainer {
    /// The nodes with a record.
    nodes: BTreeSet<NodeId>,
}

impl Planner for Drainer {
    fn observe(&mut self, change: &Change) {
        let Object::Node(node) = change.object() else { return };
        if change.new.is_some() && node.drain.is_some() {
            self.nodes.insert(node.id);
        } else {
            self.nodes.remove(&node.id);
        }
    }

    fn resync(&mut self, state: &State) {
        self.nodes.clear();
        self.nodes.extend(state.nodes().filter(|node| node.drain.is_some()).map(|node| node.id));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        for node in self.nodes.iter().filter_map(|id| context.state.node(*id)) {
            let mut new_id = || u128::from_be_bytes(context.ids.bytes()) as u64;
            match drain_step(context.state, node, context.now, &mut new_id) {
                // The steps of the other drains depend on this one, so they follow in the next plan.
                Some(DrainStep::Change(actions)) => {
                    plan.transactions.push(actions);
                    break;
                }
                Some(DrainStep::Wait { until: Some(until), .. }) => plan.wake_at_latest(until),
                Some(DrainStep::Wait { until: None, .. }) | None => {}
            }
        }
        plan
    }
}

/// The next step of a drain.
#[derive(Debug)]
pub enum DrainStep {
    /// A transaction that includes the update of the node.
    Change(Vec<Action>),
    Wait {
        /// A line for the user.
        progress: String,
        /// The time at which the step can change although no object does.
        until: Option<Timestamp>,
    },
}

/// The next step for the record of `node`, which may not be stored yet. `new_id` makes that of a move.
pub fn drain_step(
    state: &State,
    node: &Node,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> u64,
) -> Option<DrainStep> {
    let drain = node.drain.as_ref()?;
    let draining = Draining { state, node, drain, now };
    if drain.recovered_at != state.cluster()?.access.recovered_at {
        return Some(draining.forget());
    }
    Some(match drain.phase {
        DrainPhase::Waiting | DrainPhase::Moving | DrainPhase::Spreading => {
            draining.prepare(new_id)
        }
        DrainPhase::Stopping => draining.stop(),
        DrainPhase::Rebooting => draining.reboot(),
        DrainPhase::Recovering => draining.recover(),
        DrainPhase::Done | DrainPhase::Failed => match draining.pending(RESULT_KEPT) {
            Some(until) => DrainStep::Wait { progress: String::new(), until: Some(until) },
            None => draining.end(None),
        },
    })
}

struct Draining<'s> {
    state: &'s State,
    node: &'s Node,
    drain: &'s Drain,
    now: Timestamp,
}

impl Draining<'_> {
    fn is_reboot(&self) -> bool {
        self.drain.boot_id.is_some()
    }

    /// The time at which the phase has lasted for `limit`, unless that has passed.
    fn pending(&self, limit: Duration) -> Option<Timestamp> {
        Some(self.drain.since.unless_ahead(self.now).plus(limit)).filter(|end| *end > self.now)
    }

    fn store(&self, drain: Drain) -> Action {
        Action::Update(Node { drain: Some(drain), ..self.node.clone() }.into())
    }

    fn enter(&self, phase: DrainPhase) -> DrainStep {
        DrainStep::Change(vec![self.store(self.drain.in_phase(phase, self.now))])
    }

    /// Replaces the record. A node that is drained for this reboot returns to service.
    fn end(&self, drain: Option<Drain>) -> DrainStep {
        let mut node = Node { drain, ..self.node.clone() };
        if self.drain.awaits_boot() && !self.drain.phase.is_preparing() {
            // A label that a user has overwritten names no availability, and stays.
            drop(PendingReboot::finish(&mut node.spec));
        }
        DrainStep::Change(vec![Action::Update(node.into())])
    }

    /// Drops a record from before a recovery. Its move would no longer wait for members, and so ends too.
    fn forget(&self) -> DrainStep {
        let mut step = self.end(None);
        if let DrainStep::Change(actions) = &mut step
            && let Some(stored) = self.state.cluster()
        {
            let mut cluster = Cluster::clone(stored);
            cancel_moves_of_drain(&mut cluster, self.drain, self.now);
            actions.push(Action::Update(cluster.into()));
        }
        step
    }

    fn fail(&self, error: String) -> DrainStep {
        self.end(Some(Drain { error, ..self.drain.in_phase(DrainPhase::Failed, self.now) }))
    }

    /// Waits. Only a reboot has a time limit here, and then fails with `error`.
    fn wait_in_time(&self, progress: String, error: String) -> DrainStep {
        let until = self.pending(self.drain.step_timeout);
        if until.is_none() && self.is_reboot() {
            return self.fail(error);
        }
        DrainStep::Wait { progress, until }
    }

    fn reboot(&self) -> DrainStep {
        match self.pending(self.drain.step_timeout.max(REBOOT_TIME_MIN)) {
            Some(until) => DrainStep::Wait { progress: "rebooting".to_owned(), until: Some(until) },
            None if self.node.status.state == NodeState::Ready => self
                .fail("the machine has not rebooted: the log of its daemon has the reason".into()),
            // A node that was only cut off gets the order when it returns, and needs time for it.
            None => {
                DrainStep::Change(vec![self.store(Drain { since: self.now, ..self.drain.clone() })])
            }
        }
    }

    /// Another manager without which this one must not go down.
    fn missing_manager(&self) -> Option<String> {
        self.node.manager_status.as_ref()?;
        let mut others = self.state.managers().filter(|other| other.id != self.node.id);
        let missing = others.find(|other| other.status.state != NodeState::Ready)?;
        Some(format!("manager {} is {}", missing.hostname(), missing.status.state))
    }
}
