//! Finds the differences between the outcomes of a scenario on two engines.

use std::collections::BTreeSet;
use std::fmt;

use crate::facts::ABSENT;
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
pub(crate) fn compare(docker: &[Outcome], ours: &[Outcome]) -> Vec<Difference> {
    let mut differences = vec![];
    for (docker, ours) in docker.iter().zip(ours) {
        let mut add = |fact: &str, values: [String; 2]| {
            let step = docker.line.clone();
            let fact = fact.to_owned();
            let [docker, ours] = values;
            differences.push(Difference { step, fact, docker, ours });
        };
        if docker.status != ours.status {
            add(STATUS, [docker, ours].map(status));
            continue;
        }
        // A step `ACTION <> NAME` omits the facts that equal those of the saved answer `NAME`.
        let placeholder = if docker.line.contains(" <> ") { "unchanged" } else { ABSENT };
        let paths: BTreeSet<_> = docker.facts.keys().chain(ours.facts.keys()).collect();
        for path in paths {
            let values = [docker, ours].map(|outcome| outcome.facts.get(path));
            if values[0] != values[1] {
                add(path, values.map(|value| value.map_or(placeholder, String::as_str).to_owned()));
            }
        }
    }
    differences
}

/// The status, followed by the error that explains it.
pub(crate) fn status(outcome: &Outcome) -> String {
    match outcome.facts.get(crate::facts::MESSAGE) {
        Some(message) => format!("{} {message}", outcome.status),
        None => outcome.status.to_string(),
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} in Docker, {} here", self.fact, self.docker, self.ours)
    }
}

/// Lists differences below their steps.
pub(crate) fn describe(differences: &[Difference]) -> String {
    let mut text = String::new();
    for step in differences.chunk_by(|a, b| a.step == b.step) {
        text += &format!("  {}\n", step[0].step);
        text.extend(step.iter().map(|difference| format!("    {difference}\n")));
    }
    text
}
