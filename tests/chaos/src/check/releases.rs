//! Checks deployments, autoscaling and trials, in which a candidate version gets a share of the
//! requests. Other checkers verify that they disturb no other containers and fail no requests.

use super::Problems;
use super::outages;
use crate::history::{History, Outcome, node_name};
use crate::schedule::{WEB_REPLICAS_MAX, WEB_REPLICAS_MIN, WorkKind};

/// No client sees a candidate at 0 %, and the replicas stay within their limits. Also reports what
/// the operator has seen contradict the manual, such as a rollback that changed a route.
pub(super) fn check(history: &History) -> Problems {
    let mut problems = older_versions(history);
    for &(at, node) in &history.candidate_answers {
        problems.push((at, format!("a candidate at 0 % answered through {}", node_name(node))));
    }
    for &(at, count) in &history.web_replicas {
        if !(WEB_REPLICAS_MIN..=WEB_REPLICAS_MAX).contains(&count) {
            let limits = format!("{WEB_REPLICAS_MIN} to {WEB_REPLICAS_MAX}");
            problems.push((at, format!("the web service had {count} replicas, not {limits}")));
        }
    }
    problems.extend_from_slice(&history.broken_promises);
    problems
}

/// After a deployment, no client gets an older version until the next rollback.
fn older_versions(history: &History) -> Problems {
    let of_kind = |kind| history.work.iter().filter(move |work| work.kind == kind);
    let mut problems = Problems::new();
    for deployed in of_kind(WorkKind::Deploy).filter(|work| work.outcome == Outcome::Done) {
        let version = crate::schedule::version_of_step(deployed.step);
        // Nodes that are cut off learn of the deployment later.
        let from = outages::known_to_all_at(history, deployed.span.end);
        let mut rollbacks = of_kind(WorkKind::Rollback).map(|work| work.span.start);
        let until =
            rollbacks.find(|start| *start > deployed.span.start).unwrap_or(history.finished);
        for &(at, served_version) in &history.versions {
            if (from..until).contains(&at) && served_version < version {
                problems.push((at, format!("version {served_version} answered after {deployed}")));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    // Times are seconds. `add_work` takes a node, a start and an end. Container 0 is a stable web
    // task, and the first one that a test starts is container 5.

    use super::*;
    use crate::check::containers::check_stops;
    use crate::check::testing::{accepts, add_work, secs, start_container, stop_container};
    use crate::history::Role;

    #[test]
    fn older_version_only_returns_with_a_rollback() {
        for (rollback_at, is_valid) in [(30, true), (50, false)] {
            let is_accepted = accepts(check, |history| {
                add_work(history, WorkKind::Deploy, 0, 10, 20);
                add_work(history, WorkKind::Rollback, 0, rollback_at, 55);
                history.versions.push((secs(40), 1)); // The deployment has replaced version 1.
            });
            assert_eq!(is_accepted, is_valid, "{rollback_at}");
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
        for (container, is_valid) in [(5, true), (0, false)] {
            let is_accepted = accepts(check_stops, |history| {
                add_work(history, WorkKind::Withdraw, 0, 10, 20);
                start_container(history, Role::Candidate, 0, 11);
                stop_container(history, container, 19);
            });
            assert_eq!(is_accepted, is_valid);
        }
    }
}
