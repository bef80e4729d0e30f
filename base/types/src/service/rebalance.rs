//! Rebalancing: running tasks move to nodes with fewer tasks.

use serde::{Deserialize, Serialize};

use crate::{NodeId, TaskId, Timestamp};

/// The state of rebalancing for one service. It is stored with empty and zero for absent values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Rebalancing {
    /// Whether a user has requested rebalancing. The request ends when no move remains.
    pub is_requested: bool,
    pub moves: Vec<TaskMove>,
    /// Why the last moves were given up; empty if they were not.
    pub error: String,
    /// After a failure, rebalancing rests until this time: moves only start on a user's request.
    pub rests_until: Timestamp,
}

impl Rebalancing {
    /// The state after the request of a user, which also clears `error` and `rests_until`.
    #[must_use]
    pub fn requested(&self) -> Self {
        Self { is_requested: true, moves: self.moves.clone(), ..Self::default() }
    }

    #[must_use]
    pub fn is_active(&self) -> bool {
        self.is_requested || !self.moves.is_empty()
    }

    /// Whether the state is the default, so that the JSON of a service can omit it.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// The replacement of a task by one on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskMove {
    /// The task that is replaced.
    pub task: TaskId,
    pub slot: u64,
    pub to: NodeId,
    pub started_at: Timestamp,
}
