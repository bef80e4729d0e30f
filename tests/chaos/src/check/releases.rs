//! Checks the limits of trials and autoscaling. `stops` and `requests` check that they, and moves, disturb nothing.

use super::Findings;
use crate::history::History;

/// No client sees a candidate at 0 %, and the replicas stay within their limits.
pub(super) fn check(history: &History) -> Findings {
    let answers = history.candidate_answers.iter();
    let answers = answers.map(|(at, node)| {
        (
            *at,
            format!("a candidate at 0 % answered through n{}", node + 1),
        )
    });
    let outside = history
        .web_replicas
        .iter()
        .filter(|(_, count)| !(2..=4).contains(count));
    let outside = outside.map(|(at, count)| {
        (
            *at,
            format!("the web service had {count} replicas, not 2 to 4"),
        )
    });
    answers.chain(outside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::containers::stops;
    use crate::check::testing::{accepts, secs, start, stop, work};
    use crate::history::Role;
    use crate::schedule::WorkKind;

    #[test]
    fn visible_candidates_and_exceeded_limits_are_rejected() {
        assert!(accepts(check, |it| it.web_replicas.push((secs(9), 4))));
        assert!(!accepts(check, |it| it.web_replicas.push((secs(9), 5))));
        assert!(!accepts(check, |it| it
            .candidate_answers
            .push((secs(9), 0))));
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
