//! Reads the output of test programs, and decides whether a run has failed.
//!
//! Rust's test harness cannot skip a test at run time. A test that cannot run prints a line with
//! the reason and returns. It is counted as skipped, not as passed.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::skips;
use crate::circles::text_before;

/// This heading appears twice: above the output of failed tests, and above their names.
const FAILURES_HEADING: &str = "\nfailures:\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Environment {
    Ci,
    Local,
}

/// The kind of reason why a test cannot run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The kernel, the hardware or the user lacks something: `skipped: REASON`.
    Machine,
    /// Something that can be installed or downloaded is absent: `missing: REASON`.
    Installation,
}

#[derive(Debug, PartialEq, Eq)]
struct Skipped {
    test: String,
    obstacle: Obstacle,
    reason: String,
}

impl Skipped {
    fn is_permitted_in_ci(&self) -> bool {
        self.obstacle == Obstacle::Machine && skips::is_permitted(&self.reason)
    }

    /// Reads a line of output, which may be in the captured output of a test.
    fn read(line: &str, capturing_test: Option<&str>) -> Option<Self> {
        // With one thread, the harness prints `test NAME ... ` first, and the reason follows it.
        let message = match line.split_once(" ... ") {
            Some((start, rest)) if start.starts_with("test ") => rest,
            _ => line,
        };
        let (obstacle, text) = match message.split_once(": ")? {
            ("skipped", text) => (Obstacle::Machine, text),
            ("missing", text) => (Obstacle::Installation, text),
            _ => return None,
        };
        // A test that bypasses the harness's capture appends its name: `REASON (NAME)`.
        let reason_and_name = text.strip_suffix(')').and_then(|rest| rest.rsplit_once(" ("));
        let (reason, test) = match capturing_test {
            Some(name) => (text, name),
            None => reason_and_name.unwrap_or((text, "")),
        };
        Some(Self { test: test.to_owned(), obstacle, reason: reason.to_owned() })
    }
}

/// The results of one or more test programs.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// The number that the harness reports, which includes the skipped tests.
    passed: usize,
    pub(super) failed: Vec<String>,
    skipped: Vec<Skipped>,
}

impl Results {
    /// The results of one skipped test, which the harness would count as passed.
    pub(super) fn skipped(test: &str, obstacle: Obstacle, reason: &str) -> Self {
        let skipped = Skipped { test: test.to_owned(), obstacle, reason: reason.to_owned() };
        Self { passed: 1, failed: vec![], skipped: vec![skipped] }
    }

    /// Reads the output of a test program that ran with `--show-output`.
    pub(super) fn read(output: &str) -> Self {
        let mut results = Self::default();
        let mut test = None;
        // A reason can appear twice: printed directly, and in the captured output.
        for line in text_before(output, FAILURES_HEADING).lines() {
            if let Some(name) = line.strip_prefix("---- ") {
                test = Some(name.trim_end_matches(" stdout ----"));
            } else if let Some(skipped) = Skipped::read(line, test)
                && !results.skipped.contains(&skipped)
            {
                results.skipped.push(skipped);
            }
        }
        let failed_names = output.rsplit_once(FAILURES_HEADING).map_or("", |(_, names)| names);
        let names = failed_names.lines().map_while(|line| line.strip_prefix("    "));
        results.failed = names.map(str::to_owned).collect();
        results.passed = passed_count(output).unwrap_or(0);
        results
    }

    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed.extend(other.failed);
        self.skipped.extend(other.skipped);
    }

    pub(super) fn summary(&self) -> String {
        // A test can be skipped for several reasons.
        let names: BTreeSet<_> = self.skipped.iter().map(|skipped| &skipped.test).collect();
        let failed = self.failed.len();
        let skipped = names.len();
        let passed = self.passed.saturating_sub(skipped);
        format!("{passed} passed, {failed} failed, {skipped} skipped")
    }

    /// A line for each test that could not run.
    pub(super) fn report(&self) -> String {
        let line = |Skipped { test, reason, .. }: &Skipped| format!("skipped {test}: {reason}\n");
        self.skipped.iter().map(line).collect()
    }

    /// Fails if a test has failed. In CI no one reads the list of skipped tests, so a skip is a
    /// failure there too, unless [`skips`] permits it.
    pub(super) fn check(&self, environment: Environment) -> Result<()> {
        let is_ci = environment == Environment::Ci;
        let missing =
            self.skipped.iter().filter(|skipped| is_ci && !skipped.is_permitted_in_ci()).map(
                |Skipped { test, reason, .. }| format!("{test} must run with CI=true: {reason}"),
            );
        let failed: Vec<String> = self.failed.iter().cloned().chain(missing).collect();
        ensure!(failed.is_empty(), "failed tests:\n  {}", failed.join("\n  "));
        Ok(())
    }
}

/// The 3 in `test result: ok. 3 passed; …`. A program that has crashed prints no such line.
fn passed_count(output: &str) -> Option<usize> {
    let (_, summary) = output.rsplit_once("\ntest result: ")?;
    summary.split_once(" passed")?.0.rsplit(' ').next()?.parse().ok()
}

/// The part of a program's output that explains its failure.
pub(super) fn failure_output(output: &str) -> &str {
    output.find(FAILURES_HEADING).map_or(output, |start| &output[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "
running 4 tests
missing: needs busybox (d)
test a ... ok
test b ... ok
test c ... FAILED
test d ... ok

successes:

---- a stdout ----
skipped: needs root

---- b stdout ----
all is well

successes:
    a
    b
    d

failures:

---- c stdout ----
it broke

failures:
    c

test result: FAILED. 3 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out
";

    #[test]
    fn skipped_tests_are_not_counted_as_passed() {
        let results = Results::read(OUTPUT);
        assert_eq!(results.failed, ["c"]);
        assert_eq!(results.summary(), "1 passed, 1 failed, 2 skipped");
    }

    #[test]
    fn skipped_tests_are_listed_with_their_reason() {
        let expected = "skipped d: needs busybox\nskipped a: needs root\n";
        assert_eq!(Results::read(OUTPUT).report(), expected);
    }

    #[test]
    fn reason_is_found_behind_the_name_of_a_running_test() {
        let output = "test a ... missing: needs dig (a)\nmissing: needs dig (a)\nok\n";
        assert_eq!(Results::read(output).report(), "skipped a: needs dig\n");
        let output = "test a ... skipped: needs root (a)\nok\n";
        assert_eq!(Results::read(output).report(), "skipped a: needs root\n");
    }

    #[test]
    fn only_the_output_of_failed_tests_is_shown() {
        assert!(failure_output(OUTPUT).contains("it broke"));
        assert!(!failure_output(OUTPUT).contains("all is well"));
    }

    #[test]
    fn failed_test_fails_the_run() {
        let error = Results::read(OUTPUT).check(Environment::Local).unwrap_err();
        assert_eq!(error.to_string(), "failed tests:\n  c");
    }

    #[test]
    fn incomplete_installation_fails_only_in_ci() {
        let read = |line: &str| Results::read(&format!("{line} (a)\n"));
        let missing = read("missing: needs dig");
        missing.check(Environment::Local).unwrap();
        let error = missing.check(Environment::Ci).unwrap_err().to_string();
        assert!(error.ends_with("a must run with CI=true: needs dig"));
    }

    #[test]
    fn skip_fails_in_ci_unless_it_is_permitted() {
        let unlisted = Results::read("skipped: needs root (a)\n");
        unlisted.check(Environment::Local).unwrap();
        let error = unlisted.check(Environment::Ci).unwrap_err().to_string();
        assert!(error.ends_with("a must run with CI=true: needs root"), "{error}");
        let listed = Results::read("skipped: this kernel does not have SCTP (a)\n");
        listed.check(Environment::Ci).unwrap();
    }
}
