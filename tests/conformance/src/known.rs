//! Decides whether a difference in a random scenario of `explore` is already accepted.
//!
//! A *location*, a line `at FILE/SCENARIO: FACT` in `differences.txt`, accepts a difference of one
//! value (FACT) in one scenario. Applied to all random scenarios, it would hide too much, such as
//! each status 400. So the recorded scenario that it names must also show the same cause.

use anyhow::Result;

use crate::accepted::Accepted;
use crate::compare::{Difference, STATUS, status_with_message};
use crate::facts::{MESSAGE, matches};
use crate::files;
use crate::recording::Outcome;
use crate::scenario::first_word;

/// The start of the step that creates the container. Its options follow.
const CREATE: &str = r#"POST /containers/create?name=box {"Image":"bb"}"#;
const PREPARATION_MARKER: &str = "- ";

/// Docker's outcomes of all recorded scenarios, by `FILE/SCENARIO`.
pub(crate) struct Precedents {
    scenarios: Vec<(String, Vec<Outcome>)>,
}

impl Precedents {
    pub(crate) fn read() -> Result<Self> {
        let mut scenarios = vec![];
        for suite in files::suites(files::ALL_SUITES)? {
            for (name, outcomes) in files::recording(&suite)?.scenarios {
                scenarios.push((format!("{}/{name}", suite.name), outcomes));
            }
        }
        Ok(Self { scenarios })
    }

    /// Whether a difference is accepted for a recorded scenario with the same cause. `steps` are
    /// the lines of the random scenario.
    pub(crate) fn covers(&self, accepted: &Accepted, steps: &str, difference: &Difference) -> bool {
        let mut locations = accepted.locations().filter(|location| location.accepts(difference));
        locations.any(|location| {
            self.scenarios.iter().any(|(name, outcomes)| {
                matches(&location.scenario, name) && has_cause(name, outcomes, steps, difference)
            })
        })
    }
}

/// Whether the recorded scenario `name` has the cause of a difference. For a value, the random
/// `steps` must repeat it. For a status, Docker must have answered the same call in the same way,
/// either with a refusal or after the same steps.
fn has_cause(name: &str, outcomes: &[Outcome], steps: &str, difference: &Difference) -> bool {
    if difference.fact != STATUS {
        return is_repeated(name, outcomes, steps);
    }
    outcomes.iter().enumerate().any(|(index, outcome)| {
        // The creation is included even at index 0, because its own options can cause its status.
        let before = &outcomes[..index.max(1)];
        let is_refusal = outcome.facts.contains_key(MESSAGE);
        method_and_path(&outcome.line) == method_and_path(&difference.step)
            && status_with_message(outcome) == difference.docker
            && (is_refusal || is_repeated(name, before, steps))
    })
}

/// Whether `steps` repeat a recorded scenario. For one of `fields.txt`, they must contain its
/// option; for one of `sequences.txt`, its POST and DELETE calls in the same order.
fn is_repeated(name: &str, outcomes: &[Outcome], steps: &str) -> bool {
    let mut lines =
        outcomes.iter().map(|outcome| outcome.line.trim_start_matches(PREPARATION_MARKER));
    if name.starts_with("fields/") {
        let option = lines.next().and_then(|line| line.strip_prefix(CREATE));
        return option.is_some_and(|option| !option.is_empty() && steps.contains(option));
    }
    // Calls of `start` are not required, because a restart starts the container too.
    let is_change = |line: &&str| {
        let (method, _) = first_word(line);
        ["POST", "DELETE"].contains(&method) && !line.ends_with("/start")
    };
    let after_last = lines.filter(is_change).try_fold(steps, |rest, line| {
        let text = line.strip_prefix(CREATE).unwrap_or(line);
        rest.split_once(text).map(|(_, after)| after)
    });
    name.starts_with("sequences/") && after_last.is_some()
}

pub(crate) fn method_and_path(step: &str) -> (&str, &str) {
    let (method, rest) = first_word(step.trim_start_matches(PREPARATION_MARKER));
    let (path, _body) = first_word(rest);
    (method, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::Recording;

    const ROWS: &str = "A.\n  why B.\n  at sequences/a: status = 400 *\n  at sequences/a: Name\n";
    const RECORDING: &str =
        "== sequences/a\n204 POST /one\n200 POST /two\n500 POST /three\n    message: no\n";

    /// Whether a difference of a random scenario with these `steps` is accepted. It is given as its
    /// step, its fact, Docker's value and swarmd's value.
    fn is_known(steps: &str, [step, fact, docker, ours]: [&str; 4]) -> bool {
        let difference = Difference {
            step: step.to_owned(),
            fact: fact.to_owned(),
            docker: docker.to_owned(),
            ours: ours.to_owned(),
        };
        let precedents = Precedents { scenarios: Recording::parse(RECORDING).unwrap().scenarios };
        precedents.covers(&Accepted::parse(ROWS).unwrap(), steps, &difference)
    }

    #[test]
    fn refusal_needs_the_same_call_and_words() {
        assert!(is_known("", ["POST /three {}", STATUS, "500 no", "400 x"]));
        assert!(!is_known("", ["POST /three", STATUS, "500 other", "400 x"]));
        assert!(!is_known("", ["POST /three", STATUS, "500 no", "200"]));
        assert!(!is_known("", ["POST /two", STATUS, "500 no", "400 x"]));
    }

    #[test]
    fn success_of_docker_needs_the_same_steps_before() {
        let difference = ["POST /two", STATUS, "200", "400 x"];
        assert!(is_known("POST /one\nPOST /two", difference));
        assert!(!is_known("POST /two", difference));
    }

    #[test]
    fn fact_needs_the_same_steps_in_order() {
        let difference = ["GET /", "Name", "1", "2"];
        assert!(is_known("POST /one\nPOST /other\nPOST /two\nPOST /three", difference));
        assert!(!is_known("POST /two\nPOST /one\nPOST /three", difference));
    }
}
