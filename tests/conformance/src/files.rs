//! The files of this package: scenarios, their recordings, and the accepted differences.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::accepted::Accepted;
use crate::recording::Recording;
use crate::scenario::Suite;

pub(crate) const ALL_SUITES: &[&str] = &[];

pub(crate) fn path(relative_path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative_path)
}

pub(crate) fn read(relative_path: &str) -> Result<String> {
    let path = path(relative_path);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Parses the text of a file of scenarios, which may use the named steps of `definitions.txt`.
pub(crate) fn parse(name: &str, text: &str) -> Result<Suite> {
    Suite::parse(name, &read("definitions.txt")?, text).with_context(|| name.to_owned())
}

/// The suites (files of scenarios) with these names, or all if `names` is empty, largest first.
pub(crate) fn suites(names: &[&str]) -> Result<Vec<Suite>> {
    let mut suites = vec![];
    for entry in std::fs::read_dir(path("scenarios"))? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        if let Some(name) = file.strip_suffix(".txt") {
            suites.push(parse(name, &read(&format!("scenarios/{file}"))?)?);
        }
    }
    for name in names {
        let exists = suites.iter().any(|suite| suite.name == *name);
        ensure!(exists, "{} has no file {name}.txt", path("scenarios").display());
    }
    suites.retain(|suite| names.is_empty() || names.contains(&suite.name.as_str()));
    let step_count =
        |suite: &Suite| suite.scenarios.iter().map(|scenario| scenario.steps.len()).sum::<usize>();
    // Starting with the largest lets the threads that run the suites end at about the same time.
    suites.sort_by_key(|suite| (std::cmp::Reverse(step_count(suite)), suite.name.clone()));
    Ok(suites)
}

pub(crate) fn recording_path(suite: &Suite) -> String {
    format!("scenarios/{}.recorded", suite.name)
}

/// Docker's recorded answers for a suite. Fails unless they are for the same scenarios and steps.
pub(crate) fn recording(suite: &Suite) -> Result<Recording> {
    let outdated = || format!("the recording is outdated: run `cargo xtask record {}`", suite.name);
    let text = read(&recording_path(suite)).with_context(outdated)?;
    let recording = Recording::parse(&text)?;
    let recorded = recording
        .scenarios
        .iter()
        .flat_map(|(name, outcomes)| outcomes.iter().map(move |outcome| (name, &outcome.line)));
    let written = suite
        .scenarios
        .iter()
        .flat_map(|scenario| scenario.steps.iter().map(|step| (&scenario.name, &step.line)));
    ensure!(recorded.eq(written), outdated());
    Ok(recording)
}

pub(crate) fn accepted() -> Result<Accepted> {
    Accepted::parse(&read("differences.txt")?).context("differences.txt")
}
