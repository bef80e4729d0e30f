//! Runs scenarios on swarmd and compares its answers with the recordings.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::accepted::{Accepted, Location};
use crate::action::Compose::{self, Docker, Swarmctl};
use crate::compare::{compare, describe};
use crate::engine::Daemon;
use crate::facts::matches;
use crate::run::Runner;
use crate::scenario::{Scenario, Suite};
use crate::{files, workers};

/// The result of a replay.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of scenarios that have only accepted differences.
    pub agreeing: usize,
    /// Each scenario that differs, each file that cannot run, and each outdated accepted difference.
    pub failures: Vec<String>,
}

/// Replays the scenarios whose `FILE/NAME` starts with a pattern. The first scenario of their files
/// runs too, because the others use the answers that it saves.
pub fn replay(pattern: &str) -> Result<Report> {
    let accepted = files::accepted()?;
    let mut suites = files::suites(&[])?;
    let pattern = format!("{pattern}*");
    let is_selected = |suite: &Suite, scenario: &Scenario| {
        matches(&pattern, &format!("{}/{}", suite.name, scenario.name))
    };
    suites.retain(|suite| suite.scenarios.iter().any(|scenario| is_selected(suite, scenario)));
    ensure!(!suites.is_empty(), "no scenario matches {pattern}");
    let results = workers::for_each(&suites, |suite| {
        let start = Instant::now();
        let mut replay = Replay { accepted: &accepted, report: Report::default(), used: vec![] };
        if let Err(error) = replay.suite(suite, |scenario| is_selected(suite, scenario)) {
            replay.report.failures.push(format!("{}: {error:#}\n", suite.name));
        }
        let agreeing = replay.report.agreeing;
        let seconds = start.elapsed().as_secs();
        println!("{}: {agreeing} scenarios agree after {seconds} s", suite.name);
        replay
    });
    let mut total = Report::default();
    let mut used = vec![];
    for replay in results {
        total.agreeing += replay.report.agreeing;
        total.failures.extend(replay.report.failures);
        used.extend(replay.used);
    }
    if pattern == "*" {
        // After a complete run, an accepted difference that has not appeared is outdated. Those in
        // `builds/` are checked by the tests of the builder instead.
        let locations =
            accepted.locations().filter(|location| !location.scenario.starts_with("builds/"));
        for Location { scenario, fact, .. } in locations.filter(|location| !used.contains(location))
        {
            let failure =
                format!("differences.txt: remove `at {scenario}: {fact}`, which agrees\n");
            total.failures.push(failure);
        }
    }
    Ok(total)
}

struct Replay<'a> {
    accepted: &'a Accepted,
    report: Report,
    /// The accepted differences that have appeared.
    used: Vec<&'a Location>,
}

impl Replay<'_> {
    fn suite(&mut self, suite: &Suite, is_selected: impl Fn(&Scenario) -> bool) -> Result<()> {
        let recording = files::recording(suite)?;
        let mut runner = Runner::start(Daemon::Swarmd)?;
        for (index, scenario) in suite.scenarios.iter().enumerate() {
            if index > 0 && !is_selected(scenario) {
                continue;
            }
            let recorded = recording.outcomes(&scenario.name).unwrap_or_default();
            let earlier_failures = self.report.failures.len();
            for (programs, suffix) in variants(scenario) {
                let name = format!("{}/{}{suffix}", suite.name, scenario.name);
                let mut differences = compare(recorded, &runner.run(scenario, *programs)?);
                self.used.extend(self.accepted.remove(&name, &mut differences));
                if !differences.is_empty() {
                    let failure = format!("{name}\n{}", describe(&differences));
                    self.report.failures.push(failure);
                }
            }
            self.report.agreeing += usize::from(self.report.failures.len() == earlier_failures);
        }
        Ok(())
    }
}

/// The runs of a scenario. Each has the programs that its shell commands `compose` and
/// `other_compose` call, and a suffix for the scenario's name.
fn variants(scenario: &Scenario) -> &'static [([Compose; 2], &'static str)] {
    if scenario.runs("other_compose") {
        &[
            ([Docker, Swarmctl], " (docker, then swarmctl)"),
            ([Swarmctl, Docker], " (swarmctl, then docker)"),
        ]
    } else if scenario.runs("compose") {
        &[([Docker; 2], " (docker)"), ([Swarmctl; 2], " (swarmctl)")]
    } else {
        &[([Docker; 2], "")]
    }
}
