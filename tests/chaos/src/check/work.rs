//! Checks that the simulated operator's commands succeed. Other checkers ignore a failed one.

use super::Findings;
use super::outages;
use crate::history::{History, Outcome, Span};

/// Work fails only around a fault, and each kind succeeds at least once. At the end of a run, the
/// operator repeats each kind that has only failed, so this also finds a mistyped command.
pub(super) fn check(history: &History) -> Findings {
    let faults = history.faults.iter().map(|fault| {
        let end = outages::known_to_all_at(history, fault.span.end);
        Span::new(fault.span.start, end)
    });
    let disturbances: Vec<Span> = faults.collect();
    let mut findings = Vec::new();
    for work in &history.work {
        if work.outcome == Outcome::Done {
            continue;
        }
        let mut same_kind = history.work.iter().filter(|other| other.kind == work.kind);
        if !disturbances.iter().any(|span| span.overlaps(work.span)) {
            findings.push((work.span.end, format!("without a fault, {work}")));
        } else if !same_kind.any(|other| other.outcome == Outcome::Done) {
            findings.push((work.span.end, format!("it never succeeded: {work}")));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, fault, unknown, work};
    use crate::schedule::{FaultKind, WorkKind};

    #[test]
    fn work_fails_only_around_faults_and_not_always() {
        // A fault lasts from 10 to 20 s. A backup fails at `at`, and other work succeeds at 60 s.
        for (at, later_kind, expected) in [
            (15, WorkKind::Backup, true),
            (15, WorkKind::Prune, false),
            (50, WorkKind::Backup, false),
        ] {
            let is_accepted = accepts(check, |history| {
                fault(history, FaultKind::KillDaemon, 0, 10, 20);
                work(history, WorkKind::Backup, 0, at, at + 1).outcome = unknown();
                work(history, later_kind, 0, 60, 61);
            });
            assert_eq!(is_accepted, expected, "{at} {later_kind:?}");
        }
    }
}
