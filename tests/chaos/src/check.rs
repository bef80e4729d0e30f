//! Finds violations of the product's guarantees in a history.

use crate::history::{History, Time};

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the checker.
    pub checker: &'static str,
    pub at: Time,
    pub message: String,
}

/// Runs all checkers.
pub fn check(history: &History) -> Vec<Violation> {
    let problems = history.end.unsettled.iter();
    let violations = problems.map(|message| Violation {
        checker: "convergence",
        at: history.healed,
        message: message.clone(),
    });
    violations.collect()
}
