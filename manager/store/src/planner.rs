//! Common interface of the leader's control loops: they mark the keys of changed objects, such as
//! the IDs of services, as dirty, and plan based on the state alone.

use types::Timestamp;
use types::id::RandomSource;

use crate::{Action, Change, State};

/// A control loop of the leader. It is level-triggered: changes only mark keys as dirty, and
/// planning reads the state again.
pub trait Planner: Send {
    /// Marks the keys that a committed change affects.
    fn observe(&mut self, change: &Change);

    /// Marks all keys: after a leader election, missed changes or a proposal without a result.
    fn resync(&mut self, state: &State);

    /// Marks at least the keys of the last plan, after one of its transactions was rejected.
    /// Returns false if the planner does not know them, and needs [`Self::resync`].
    fn mark_last_plan(&mut self) -> bool {
        false
    }

    /// Determines the next changes. Must converge: planning again with the same state and time
    /// returns no changes.
    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan;
}

/// All inputs of a plan.
pub struct PlanContext<'a> {
    /// The last committed state.
    pub state: &'a State,
    pub now: Timestamp,
    /// Source of new IDs.
    pub ids: &'a mut dyn RandomSource,
}

/// The planned changes, and the time of the next run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Independent transactions with at most `TRANSACTION_ACTIONS_MAX` actions each.
    pub transactions: Vec<Vec<Action>>,
    /// Latest time of the next run, even if nothing changes.
    pub wake_at: Option<Timestamp>,
}

impl Plan {
    /// Adds actions that do not have to be atomic, split into transactions of the allowed size.
    pub fn add_independent(&mut self, actions: Vec<Action>) {
        let mut rest = actions.into_iter().peekable();
        while rest.peek().is_some() {
            self.transactions.push(rest.by_ref().take(crate::TRANSACTION_ACTIONS_MAX).collect());
        }
    }

    /// Requests a run at `at` or earlier.
    pub fn wake_at_latest(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }
}
