//! `vm cgroups`: finds the tests that skip without a controller of cgroups, and lets `tests/vm` run
//! them and a benchmark on a machine with version 2.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::build;
use crate::selection::Selection;

/// The call with which a test asks for controllers. It is split so that this file lacks it.
const MARKER: &str = concat!("has_controllers", "(&");

/// The tests that ask for controllers, but whose limits of time an emulated machine cannot keep.
const TOO_SLOW: [&str; 1] = ["swarm_keeps_its_promises_in_a_short_story"];

const BENCHMARK: &str = "bench_tasks";

/// Runs those whose names contain one of `filters`, or all if there are none.
pub(super) fn run(filters: &[&str]) -> Result<()> {
    let mut search = Command::new("git");
    search.current_dir(build::root()).args(["grep", "--untracked", "-lF", MARKER, "--", "*.rs"]);
    let mut names = vec![BENCHMARK.to_owned()];
    for file in build::output(&mut search)?.lines() {
        let source = std::fs::read_to_string(build::root().join(file))?;
        names.extend(callers(&source).map(str::to_owned));
    }
    let is_selected =
        |name: &&str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let selected = names.iter().map(String::as_str).filter(is_selected);
    let (benchmark, tests): (Vec<&str>, Vec<&str>) = selected.partition(|name| *name == BENCHMARK);
    ensure!(
        !benchmark.is_empty() || !tests.is_empty(),
        "no test matches {}: valid are {}",
        filters.join(" "),
        names.join(", ")
    );
    let programs = build::programs_with(&["swarm-vm", build::BENCHMARKS_PACKAGE])?;
    let mut command = Command::new(programs.join(super::PROGRAM));
    // Optimized programs save much time on an emulated machine.
    if std::env::var_os(build::BIN_DIR_VAR).is_none() {
        command.env(build::BIN_DIR_VAR, &programs);
    }
    command.arg("cgroups").arg(super::work_directory(&programs)?).arg(build::root());
    if !tests.is_empty() {
        add_tests(&mut command, &tests)?;
    }
    let status = command.args(benchmark).status().context("failed to run the tests")?;
    ensure!(status.success(), "tests failed with cgroup v2");
    Ok(())
}

/// Builds the tests with these names of functions, and adds the three arguments of each one.
fn add_tests(command: &mut Command, functions: &[&str]) -> Result<()> {
    let mut unknown = functions.to_vec();
    for program in Selection::parse(functions)?.build()? {
        let listing = build::output(Command::new(&program.path).arg("--list"))?;
        for test in listing.lines().filter_map(|line| line.strip_suffix(": test")) {
            let function = test.rsplit_once("::").map_or(test, |(_, last)| last);
            if functions.contains(&function) {
                unknown.retain(|name| *name != function);
                command.args([&program.path, &program.directory]).arg(test);
            }
        }
    }
    ensure!(unknown.is_empty(), "these ask for controllers, but are no tests: {unknown:?}");
    Ok(())
}

/// The names of the functions that contain [`MARKER`], without those in [`TOO_SLOW`].
fn callers(source: &str) -> impl Iterator<Item = &str> {
    let functions = source.split("fn ").filter(|function| function.contains(MARKER));
    let names = functions.filter_map(|function| Some(function.split_once('(')?.0));
    names.filter(|name| !TOO_SLOW.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_that_ask_for_controllers_are_found() {
        let source = format!("fn a() {{}} async fn b() {{ {MARKER}[]) }} fn c() {{}}");
        assert_eq!(callers(&source).collect::<Vec<_>>(), ["b"]);
        assert_eq!(callers(&format!("fn {}() {{ {MARKER}[]) }}", TOO_SLOW[0])).count(), 0);
    }
}
