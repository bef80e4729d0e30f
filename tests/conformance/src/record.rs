//! Runs scenarios on Docker's engine and writes its answers next to them.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::action::Compose;
use crate::engine::Daemon;
use crate::recording::Recording;
use crate::run::{Runner, TIMEOUT};
use crate::scenario::Suite;
use crate::{files, workers};

/// Records the suites (files of scenarios) with these names, or all if `names` is empty.
pub fn record(names: &[&str]) -> Result<()> {
    let suites = files::suites(names)?;
    let failures = workers::for_each(&suites, |suite| {
        let start = Instant::now();
        let result = record_suite(suite);
        let name = &suite.name;
        let seconds = start.elapsed().as_secs();
        match &result {
            Ok(()) => println!("{name}: {} scenarios in {seconds} s", suite.scenarios.len()),
            Err(error) => println!("{name}: {error:#}"),
        }
        result.is_err().then(|| name.clone())
    });
    let failed_names: Vec<_> = failures.into_iter().flatten().collect();
    ensure!(failed_names.is_empty(), "failed to record {}", failed_names.join(" "));
    Ok(())
}

fn record_suite(suite: &Suite) -> Result<()> {
    let mut runner = Runner::start(Daemon::Dockerd)?;
    let mut recording = Recording { versions: runner.engine.versions()?, scenarios: vec![] };
    let mut incomplete = vec![];
    for scenario in &suite.scenarios {
        let outcomes = runner.run(scenario, Compose::ONLY_DOCKER)?;
        let last = outcomes.last().expect("a scenario has steps");
        let has_timed_out = last.facts.contains_key(TIMEOUT);
        if outcomes.len() < scenario.steps.len() || has_timed_out {
            incomplete.push(format!("{}: {}: {:?}", scenario.name, last.line, last.facts));
        }
        recording.scenarios.push((scenario.name.clone(), outcomes));
    }
    // An incomplete recording is written too, because it shows where a scenario has stopped.
    std::fs::write(files::path(&files::recording_path(suite)), recording.to_string())?;
    ensure!(incomplete.is_empty(), "scenarios end early:\n  {}", incomplete.join("\n  "));
    Ok(())
}
