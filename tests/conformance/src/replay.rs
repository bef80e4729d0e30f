//! Runs scenarios on swarmd, and compares its answers with Docker's recorded ones. A *suite* is
//! one file of scenarios. `differences.txt` lists the differences that are accepted.

use std::time::Instant;

use anyhow::{Result, ensure};
use harness::cgroup::Controller;

use crate::accepted::{Accepted, Location};
use crate::action::Compose::{self, Docker, Swarmctl};
use crate::compare::{compare, describe};
use crate::engine::{CLIENTS, Daemon};
use crate::facts::matches;
use crate::run::Runner;
use crate::scenario::{Scenario, Suite};
use crate::{files, workers};

/// The facts that depend on the version of a client, with their scenarios. They are not compared
/// if Debian's clients stand in for those of the recordings.
const FACTS_OF_CLIENTS: [(&str, &str); 2] = [
    // Before version 29, the CLI sends an empty list instead of none.
    ("cli/run with common flags", "HostConfig.Dns"),
    // Compose 2 calculates another hash of this service than Compose 5 and swarmctl.
    ("compose/other program continues *", "containers.*"),
];

/// A machine without one of these omits the scenarios with limits, and [`FACTS_OF_CONTROLLERS`].
pub(crate) const CONTROLLERS: [Controller; 5] =
    [Controller::Cpu, Controller::Cpuset, Controller::Io, Controller::Memory, Controller::Pids];

/// The facts that the probe reads from the cgroup of each container.
const FACTS_OF_CONTROLLERS: [&str; 5] =
    ["limit.memory", "limit.period", "limit.pids", "limit.quota", "limit.reservation"];

/// In place of a prefix, it selects the scenarios that need controllers.
const LIMITS: &str = "limits";

#[derive(Debug, Default)]
pub struct Report {
    /// Number of scenarios that have only accepted differences.
    pub agreeing: usize,
    /// Each scenario that differs, suite that cannot run, and outdated accepted difference.
    pub failures: Vec<String>,
}

/// Replays the scenarios whose `FILE/NAME` starts with `prefix`, in which `*` is any text.
pub fn replay(prefix: &str) -> Result<Report> {
    let accepted = files::accepted()?;
    let mut suites = files::suites(files::ALL_SUITES)?;
    let pattern = format!("{prefix}*");
    let has_all_controllers = CONTROLLERS.into_iter().all(Controller::is_available);
    let is_selected = |suite: &Suite, scenario: &Scenario| {
        let is_named = matches(&pattern, &format!("{}/{}", suite.name, scenario.name));
        if scenario.needs_controllers() {
            has_all_controllers && (is_named || prefix == LIMITS)
        } else {
            is_named
        }
    };
    suites.retain(|suite| suite.scenarios.iter().any(|scenario| is_selected(suite, scenario)));
    ensure!(!suites.is_empty(), "no scenario matches {pattern}");
    let suite_runs = workers::for_each(&suites, |suite| {
        let start = Instant::now();
        let mut run = SuiteRun {
            accepted: &accepted,
            has_all_controllers,
            report: Report::default(),
            used: vec![],
        };
        if let Err(error) = run.run_suite(suite, |scenario| is_selected(suite, scenario)) {
            run.report.failures.push(format!("{}: {error:#}\n", suite.name));
        }
        let agreeing = run.report.agreeing;
        let seconds = start.elapsed().as_secs();
        println!("{}: {agreeing} scenarios agree after {seconds} s", suite.name);
        run
    });
    let mut total = Report::default();
    let mut used = vec![];
    for run in suite_runs {
        total.agreeing += run.report.agreeing;
        total.failures.extend(run.report.failures);
        used.extend(run.used);
    }
    if prefix.is_empty() && has_all_controllers && has_recorded_clients() {
        // After a complete run, an accepted difference that has not appeared is outdated. Those in
        // `builds/` are checked by the tests of the builder instead.
        let is_outdated = |location: &&Location| {
            !location.scenario.starts_with("builds/") && !used.contains(location)
        };
        for Location { scenario, fact, .. } in accepted.locations().filter(is_outdated) {
            let failure =
                format!("differences.txt: remove `at {scenario}: {fact}`, which agrees\n");
            total.failures.push(failure);
        }
    }
    Ok(total)
}

fn has_recorded_clients() -> bool {
    CLIENTS.iter().all(|client| client.or_substitute() == *client)
}

struct SuiteRun<'a> {
    accepted: &'a Accepted,
    has_all_controllers: bool,
    report: Report,
    /// The accepted differences that have appeared.
    used: Vec<&'a Location>,
}

impl SuiteRun<'_> {
    fn run_suite(&mut self, suite: &Suite, is_selected: impl Fn(&Scenario) -> bool) -> Result<()> {
        let recording = files::recording(suite)?;
        let mut runner = Runner::start(Daemon::Swarmd)?;
        for (index, scenario) in suite.scenarios.iter().enumerate() {
            // The first scenario always runs, because the others use the answers that it saves.
            if index > 0 && !is_selected(scenario) {
                continue;
            }
            let recorded = recording.outcomes(&scenario.name).unwrap_or_default();
            let earlier_failures = self.report.failures.len();
            for (programs, suffix) in variants(scenario) {
                let name = format!("{}/{}{suffix}", suite.name, scenario.name);
                let mut differences = compare(recorded, &runner.run(scenario, *programs)?);
                let accepting_locations = self.accepted.remove_from(&name, &mut differences);
                self.used.extend(accepting_locations);
                for (scenarios, facts) in FACTS_OF_CLIENTS {
                    if matches(scenarios, &name) && !has_recorded_clients() {
                        differences.retain(|difference| !matches(facts, &difference.fact));
                    }
                }
                if !self.has_all_controllers {
                    differences.retain(|found| !FACTS_OF_CONTROLLERS.contains(&&*found.fact));
                }
                if !differences.is_empty() {
                    let failure = format!("{name}\n{}", describe(&differences));
                    self.report.failures.push(failure);
                }
            }
            let agrees = self.report.failures.len() == earlier_failures;
            self.report.agreeing += usize::from(agrees);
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
