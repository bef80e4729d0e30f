//! Checks that *work*, the commands of the simulated operator, succeeds. Other checkers ignore work
//! that has failed.

use super::Problems;
use super::outages;
use crate::history::{History, Outcome, Span};
use crate::schedule::WorkKind;

/// Work may only fail around a fault, and each kind must succeed at least once. At the end of a
/// run, the operator repeats each kind that has only failed, so this also finds a mistyped command.
pub(super) fn check(history: &History) -> Problems {
    // A fault has effects until all nodes know of its end.
    let until_known =
        |span: Span| Span::new(span.start, outages::known_to_all_at(history, span.end));
    let disturbances: Vec<Span> =
        history.faults.iter().map(|fault| until_known(fault.span)).collect();
    let mut problems = Vec::new();
    for work in history.work.iter().filter(|work| work.outcome != Outcome::Done) {
        let mut same_kind = history.work.iter().filter(|other| other.kind == work.kind);
        if work.kind == WorkKind::Advertise && matches!(work.outcome, Outcome::Unknown(_)) {
            // Its own fault is no excuse, and the operator has repeated it beyond all others.
            problems.push((work.span.end, format!("a manager has no address: {work}")));
        } else if !disturbances.iter().any(|span| span.overlaps(work.span)) {
            problems.push((work.span.end, format!("without a fault, {work}")));
        } else if !same_kind.any(|other| other.outcome == Outcome::Done) {
            problems.push((work.span.end, format!("it never succeeded: {work}")));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, add_fault, add_work, unknown};
    use crate::schedule::FaultKind;

    #[test]
    fn work_fails_only_around_faults_and_not_always() {
        let node = 0;
        // A fault lasts from 10 to 20 s. A backup fails at `at`, and other work succeeds at 60 s.
        for (at, later_kind, is_valid) in [
            (15, WorkKind::Backup, true),
            (15, WorkKind::Prune, false),
            (50, WorkKind::Backup, false),
        ] {
            let is_accepted = accepts(check, |history| {
                add_fault(history, FaultKind::KillDaemon, node, 10, 20);
                add_work(history, WorkKind::Backup, node, at, at + 1).outcome = unknown();
                add_work(history, later_kind, node, 60, 61);
            });
            assert_eq!(is_accepted, is_valid, "{at} {later_kind:?}");
        }
    }

    #[test]
    fn change_of_an_address_must_succeed() {
        for (outcome, is_valid) in [(Outcome::Done, true), (unknown(), false)] {
            let is_accepted = accepts(check, |history| {
                add_fault(history, FaultKind::LostAddress, 0, 10, 20);
                add_work(history, WorkKind::Advertise, 0, 10, 20).outcome = outcome.clone();
                add_work(history, WorkKind::Advertise, 0, 60, 61);
            });
            assert_eq!(is_accepted, is_valid, "{outcome}");
        }
    }
}
