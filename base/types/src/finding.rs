//! Findings: the problems of a machine or a swarm, each with its remedy.

mod check;

use serde::{Deserialize, Serialize};

pub use self::check::Check;
use crate::NodeId;

/// A problem with its solution.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    /// True if something does not work; false for a warning that a feature is limited.
    pub is_error: bool,
    pub check: Check,
    /// The problem and its consequence.
    pub problem: String,
    /// How to solve it.
    pub remedy: String,
    /// The nodes whose loss would explain the problem. The findings of a machine have none.
    #[serde(skip)]
    pub cause: Vec<NodeId>,
}

impl Finding {
    #[must_use]
    pub fn error(check: Check, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { is_error: true, ..Self::warning(check, problem, remedy) }
    }

    #[must_use]
    pub fn warning(check: Check, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            is_error: false,
            check,
            problem: problem.into(),
            remedy: remedy.into(),
            cause: vec![],
        }
    }

    #[must_use]
    pub fn caused_by(self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self { cause: nodes.into_iter().collect(), ..self }
    }
}
