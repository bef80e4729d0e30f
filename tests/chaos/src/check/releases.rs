//! Checks the limits of autoscaling and of trials, in which a candidate version gets a share of the
//! requests. Other checkers verify that neither disturbs other containers or fails requests.

use super::Findings;
use super::outages;
use crate::history::{History, Outcome};
use crate::schedule::WorkKind;

/// No client sees a candidate at 0 %, and the replicas stay within their limits. Also reports the
/// contradictions to the manual that were recorded during the run.
pub(super) fn check(history: &History) -> Findings {
    let answers = history
        .candidate_answers
        .iter()
        .map(|(at, node)| (*at, format!("a candidate at 0 % answered through n{}", node + 1)));
    let out_of_range = history
        .web_replicas
        .iter()
        .filter(|(_, count)| !(2..=4).contains(count))
        .map(|(at, count)| (*at, format!("the web service had {count} replicas, not 2 to 4")));
    let broken = history.broken_promises.iter().cloned();
    answers.chain(out_of_range).chain(broken).chain(older_versions(history)).collect()
}

/// After a deployment, no client gets an older version until the next rollback.
fn older_versions(history: &History) -> Findings {
    let of_kind = |kind| history.work.iter().filter(move |work| work.kind == kind);
    let mut findings = Findings::new();
    for deployed in of_kind(WorkKind::Deploy).filter(|work| work.outcome == Outcome::Done) {
        let version = crate::schedule::version_of_step(deployed.step);
        let from = outages::known_to_all_at(history, deployed.span.end);
        let mut rollbacks = of_kind(WorkKind::Rollback).map(|work| work.span.start);
        let until =
            rollbacks.find(|start| *start > deployed.span.start).unwrap_or(history.finished);
        let older = history
            .versions
            .iter()
            .filter(|(at, seen)| (from..until).contains(at) && *seen < version);
        findings.extend(
            older.map(|(at, seen)| (*at, format!("version {seen} answered after {deployed}"))),
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    // Times are seconds. `work` takes a node, a start and an end. Container 0 is a stable web
    // task, and the first one that a test starts is container 5.

    use super::*;
    use crate::check::containers::stops;
    use crate::check::testing::{accepts, secs, start, stop, work};
    use crate::history::Role;

    #[test]
    fn older_version_only_returns_with_a_rollback() {
        for (rollback_at, expected) in [(30, true), (50, false)] {
            let is_accepted = accepts(check, |history| {
                work(history, WorkKind::Deploy, 0, 10, 20);
                work(history, WorkKind::Rollback, 0, rollback_at, 55);
                history.versions.push((secs(40), 1)); // The deployment has replaced version 1.
            });
            assert_eq!(is_accepted, expected, "{rollback_at}");
        }
    }

    #[test]
    fn visible_candidates_and_exceeded_limits_are_rejected() {
        assert!(accepts(check, |history| history.web_replicas.push((secs(9), 4))));
        assert!(!accepts(check, |history| history.web_replicas.push((secs(9), 5))));
        assert!(!accepts(check, |history| history.candidate_answers.push((secs(9), 0))));
    }

    #[test]
    fn rollback_of_a_trial_must_not_stop_a_stable_task() {
        for (container, expected) in [(5, true), (0, false)] {
            let is_accepted = accepts(stops, |history| {
                work(history, WorkKind::Withdraw, 0, 10, 20);
                start(history, Role::Candidate, 0, 11);
                stop(history, container, 19);
            });
            assert_eq!(is_accepted, expected);
        }
    }
}
