//! The files with Docker's answers. `== NAME` starts a scenario. Each of its steps, a call or a
//! command, is a line `STATUS STEP`. Indented lines `PATH: VALUE` follow with the facts, which are
//! the values of the answer.

use std::fmt;

use anyhow::{Context, Result};

use crate::facts::Facts;

/// The recorded part of the answer to one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The step, as one line.
    pub(crate) line: String,
    /// The HTTP status of a call, or the exit code of a program.
    pub(crate) status: i32,
    pub(crate) facts: Facts,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Recording {
    /// The versions of the engine and the clients that were recorded.
    pub(crate) versions: String,
    pub(crate) scenarios: Vec<(String, Vec<Outcome>)>,
}

const HEADING: &str = "# Written by `cargo xtask record` with ";

impl Recording {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut recording = Self::default();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let invalid = || format!("{line:?} is not a valid line of a recording");
            recording.add_line(line).with_context(invalid)?;
        }
        Ok(recording)
    }

    /// Returns `None` if the line is malformed.
    fn add_line(&mut self, line: &str) -> Option<()> {
        if let Some(versions) = line.strip_prefix(HEADING) {
            versions.clone_into(&mut self.versions);
        } else if let Some(name) = line.strip_prefix("== ") {
            self.scenarios.push((name.to_owned(), vec![]));
        } else if let Some(fact) = line.strip_prefix("    ") {
            let (path, value) = fact.split_once(": ")?;
            let (_, outcomes) = self.scenarios.last_mut()?;
            outcomes.last_mut()?.facts.insert(path.to_owned(), value.to_owned());
        } else {
            let (status, step) = line.split_once(' ')?;
            let (_, outcomes) = self.scenarios.last_mut()?;
            outcomes.push(Outcome {
                line: step.trim_start().to_owned(),
                status: status.parse().ok()?,
                facts: Facts::new(),
            });
        }
        Some(())
    }

    pub(crate) fn outcomes(&self, scenario: &str) -> Option<&[Outcome]> {
        let (_, outcomes) = self.scenarios.iter().find(|(name, _)| name == scenario)?;
        Some(outcomes)
    }
}

impl fmt::Display for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADING}{}", self.versions)?;
        for (name, outcomes) in &self.scenarios {
            writeln!(f, "\n== {name}")?;
            for outcome in outcomes {
                writeln!(f, "{:<3} {}", outcome.status, outcome.line)?;
                for (path, value) in &outcome.facts {
                    writeln!(f, "    {path}: {value}")?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_is_written_as_it_was_read() {
        let text = format!("{HEADING}dockerd\n\n== a\n200 GET /\n    A.b: \"c: d\"\n0   $ true\n");
        let recording = Recording::parse(&text).unwrap();
        assert_eq!(recording.outcomes("a").unwrap()[0].facts["A.b"], "\"c: d\"");
        assert_eq!(recording.to_string(), text);
    }
}
