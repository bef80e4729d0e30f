//! Finds the differences between the outcomes (status and values) of a scenario's steps, each a
//! call or a command, on two engines.

use std::collections::BTreeSet;
use std::fmt;

use crate::facts::{ABSENT, MESSAGE};
use crate::recording::Outcome;

/// The name under which the status of a step is compared.
pub(crate) const STATUS: &str = "status";

/// A fact (one value of an answer, named by its path) that differs between dockerd and swarmd.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) step: String,
    pub(crate) fact: String,
    pub(crate) docker: String,
    pub(crate) ours: String,
}

/// Compares the steps that both engines have run. A different status hides the step's other facts.
pub(crate) fn compare(docker_outcomes: &[Outcome], our_outcomes: &[Outcome]) -> Vec<Difference> {
    let mut differences = vec![];
    for (docker, ours) in docker_outcomes.iter().zip(our_outcomes) {
        let mut add = |fact: &str, docker_value: String, our_value: String| {
            let step = docker.line.clone();
            let fact = fact.to_owned();
            differences.push(Difference { step, fact, docker: docker_value, ours: our_value });
        };
        if docker.status != ours.status {
            add(STATUS, status_with_message(docker), status_with_message(ours));
            continue;
        }
        // A step `ACTION <> NAME` omits the facts that equal those of the saved answer `NAME`.
        let omits_unchanged = docker.line.contains(" <> ");
        let missing_text = if omits_unchanged { "unchanged" } else { ABSENT };
        let shown = |value: Option<&String>| value.map_or(missing_text, String::as_str).to_owned();
        let paths: BTreeSet<_> = docker.facts.keys().chain(ours.facts.keys()).collect();
        for path in paths {
            let docker_value = docker.facts.get(path);
            let our_value = ours.facts.get(path);
            if docker_value != our_value {
                add(path, shown(docker_value), shown(our_value));
            }
        }
    }
    differences
}

pub(crate) fn status_with_message(outcome: &Outcome) -> String {
    match outcome.facts.get(MESSAGE) {
        Some(message) => format!("{} {message}", outcome.status),
        None => outcome.status.to_string(),
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} in Docker, {} here", self.fact, self.docker, self.ours)
    }
}

pub(crate) fn describe(differences: &[Difference]) -> String {
    let mut text = String::new();
    for of_one_step in differences.chunk_by(|difference, next| difference.step == next.step) {
        text += &format!("  {}\n", of_one_step[0].step);
        text.extend(of_one_step.iter().map(|difference| format!("    {difference}\n")));
    }
    text
}
