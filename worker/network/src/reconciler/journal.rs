//! Logs and counts what the reconciler repairs, and what the kernel refuses. A pass of the
//! reconciler compares the kernel state with the desired state, and repairs it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::counters::Counters;
use crate::machine::FailedChange;
use crate::verify_result::Difference;

/// Maximum number of remembered warnings. Further ones are suppressed until the list is cleared.
const LOGGED_MAX: usize = 1000;

/// Writes to the daemon's log, without repeating a warning in each pass.
pub(super) struct Journal {
    counters: Arc<Counters>,
    /// The details of the logged warnings. Cleared by a pass that finds no difference.
    logged: BTreeSet<String>,
}

impl Journal {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self { counters, logged: BTreeSet::new() }
    }

    /// Logs a warning, unless one with the same details has been logged.
    pub(super) fn log_once(&mut self, details: String, message: &'static str) {
        if self.logged.len() < LOGGED_MAX && !self.logged.contains(&details) {
            tracing::warn!(%details, "{message}");
            self.logged.insert(details);
        }
    }

    /// Records that the kernel has refused a change of a link.
    pub(super) fn change_failed(&mut self, FailedChange { change, errno }: &FailedChange) {
        self.counters.count_refusal();
        self.log_once(format!("{change}: {errno}"), "kernel rejected a change");
    }

    /// Records that the packet filter could not be changed. A later pass repairs it.
    pub(super) fn filter_failed(&mut self, details: String) {
        self.counters.count_refusal();
        self.log_once(details, "repairing packet filter");
    }

    /// Records the differences that a pass has repaired. One cause, such as `nft flush ruleset`,
    /// leads to hundreds of them, so they share one warning.
    pub(super) fn record_pass(&mut self, repaired: &[Difference], duration: Duration) {
        for difference in repaired {
            self.counters.count_repair(difference.kind);
            tracing::debug!(details = difference.description, "repaired a difference");
        }
        if let Some((first, others)) = repaired.split_first() {
            let details = match others.len() {
                0 => first.description.clone(),
                more => format!("{}, and {more} more", first.description),
            };
            self.log_once(details, "repairing the node's network");
        } else {
            self.logged.clear();
        }
        self.counters.count_pass(duration);
    }
}

/// Logs an error that has aborted some work. Unlike [`Journal::log_once`], it logs each one.
pub(super) fn log_error(error: &crate::Error) {
    let error = failure::chain(error);
    tracing::warn!(error, "network reconciliation failed");
}
