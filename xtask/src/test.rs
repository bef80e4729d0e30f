//! `test`: checks the code, builds the programs and all tests, and runs the tests. With names or a
//! package, it builds and runs only the tests that match.
//!
//! Rust's test harness cannot skip a test at run time: a test that cannot run here prints
//! `skipped: <reason>` and returns. It is counted as skipped, not as passed.

use std::collections::VecDeque;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::build::{self, BIN_DIR_VAR, Executable};
use crate::selection::Selection;
use crate::{check, packages, vm};

/// Jobs that run at the same time. Many tests wait for timers most of the time.
const PARALLEL_JOBS: usize = 4;

/// The package whose tests run whole swarms. Each of them is a job.
const SWARMS: &str = "swarm-e2e";

/// Tests that run alone: their requests depend on how fast the nodes learn of a change.
const RUN_ALONE: &[&str] = &[
    "rolling::rolling_updates_lose_no_request",
    "rolling::draining_nodes_loses_no_request",
    "rolling::returning_node_keeps_its_tasks_and_loses_no_request",
    "dockerfiles::edits_builds_and_updates_lose_no_request",
];

/// Part of the name of tests that download much or take minutes. They only run if a name selects them.
const SLOW: &str = "slow::";

/// The jobs that take the longest. They start first, so that none of them runs alone at the end.
const LONGEST: &[&str] = &[
    "xtask",
    "swarm-shim",
    "membership::five_daemons_survive_random_membership_commands",
    "partition::cluster_converges_after_every_partition",
    "examples::stacks_are_deployed_updated_rolled_back_and_removed",
    "swarm-tests",
];

/// Time limit of a job. The longest takes half of it on 2 slow cores.
const JOB_TIME_MAX: Duration = Duration::from_mins(20);
const SLOW_JOB_TIME_MAX: Duration = Duration::from_mins(45);

/// A test program or one of its tests.
struct Job<'a> {
    program: &'a Executable,
    test: Option<String>,
    command: Command,
}

impl Job<'_> {
    fn is_one_of(&self, names: &[&str]) -> bool {
        let name = self.test.as_deref().unwrap_or(&self.program.package);
        names.contains(&name)
    }

    fn is_slow(&self) -> bool {
        self.test.as_ref().is_some_and(|test| test.contains(SLOW))
    }

    fn run(mut self) -> Result<Results> {
        let limit = match self.is_slow() {
            true => SLOW_JOB_TIME_MAX,
            false => JOB_TIME_MAX,
        };
        let program = self.program;
        let file_name = program.path.file_name();
        let file_name = file_name.context("a test program has a name")?;
        let mut output = file_name.to_string_lossy().into_owned();
        let mut name = format!("cargo test -p {} {}", program.package, program.selector);
        if let Some(test) = self.test {
            output = format!("{output}-{}", test.replace("::", "-"));
            name = format!("{name} {test}");
        }
        run_command(&name, &mut self.command, &output, limit)
    }
}

/// The built tests.
struct Tests {
    programs: Vec<Executable>,
    /// Directory of `swarmd` and the other programs, unless no test runs them.
    swarm: Option<PathBuf>,
}

/// Runs all checks and all tests, or only the tests that match `[-p PACKAGE] [NAME...]`.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    packages::require_mounts()?;
    let selection = match arguments {
        [] => None,
        arguments => Some(Selection::parse(arguments)?),
    };
    // Downloads take most of the installation's time, so the build runs at the same time.
    let tests = std::thread::scope(|scope| {
        let installation = scope.spawn(|| packages::install(packages::TEST));
        let built = match &selection {
            Some(selection) => build_selected(selection),
            None => build_all(),
        };
        let installed = installation.join();
        installed.expect("the installation does not panic");
        built
    })?;
    let names = selection.map_or(vec![], |selection| selection.names);
    let start = Instant::now();
    let mut jobs = jobs(&tests, &names)?;
    let mut total = Results::default();
    for job in jobs.extract_if(.., |job| job.is_slow() && names.is_empty()) {
        let reason = format!("it takes long: run `cargo xtask test {SLOW}`");
        total.add(Results::skipped(job.test.unwrap_or_default(), reason));
    }
    let alone = jobs.extract_if(.., |job| job.is_one_of(RUN_ALONE));
    let alone = alone.collect();
    let machines = std::thread::scope(|scope| {
        let machines = arguments.is_empty();
        let machines = machines.then(|| scope.spawn(|| prepare_machines(&tests.programs)));
        total.add(run_jobs(jobs, PARALLEL_JOBS)?);
        let machines = machines.map(|it| it.join().expect("the preparation does not panic"));
        machines.transpose()
    })?;
    total.add(run_jobs(alone, 1)?);
    if let Some(machines) = machines {
        total.add(run_machines(machines)?);
    }
    total.finish(start)
}

fn build_all() -> Result<Tests> {
    check::rules()?;
    let built = build::checked_tests()?;
    Ok(Tests {
        swarm: Some(build::directory(&built)?),
        programs: built,
    })
}

fn build_selected(selection: &Selection<'_>) -> Result<Tests> {
    let swarm = selection.uses_programs().then(build::programs);
    Ok(Tests {
        swarm: swarm.transpose()?,
        programs: selection.build()?,
    })
}

/// Runs jobs, `count` at the same time.
fn run_jobs(jobs: Vec<Job<'_>>, count: usize) -> Result<Results> {
    let queue = Mutex::new(VecDeque::from(jobs));
    let next = || {
        let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.pop_front()
    };
    let run_queue = || -> Result<Results> {
        let mut total = Results::default();
        while let Some(job) = next() {
            total.add(job.run()?);
        }
        Ok(total)
    };
    std::thread::scope(|scope| {
        let runners: Vec<_> = (0..count).map(|_| scope.spawn(run_queue)).collect();
        let mut total = Results::default();
        for runner in runners {
            total.add(runner.join().expect("a runner does not panic")?);
        }
        Ok(total)
    })
}

/// The tests on virtual machines, or the reason why they cannot run here.
type Machines = Result<vm::Tests, String>;

/// Creates the disk of the machines while other tests run, because that is mostly waiting for
/// downloads.
fn prepare_machines(built: &[Executable]) -> Result<Machines> {
    if let Some(reason) = packages::obstacle(packages::VM) {
        return Ok(Err(reason));
    }
    let tests = vm::Tests::pack(built)?;
    // After a failure, the tests try it again and report the reason.
    let _ = tests.create_disk();
    Ok(Ok(tests))
}

/// Runs a selection of the tests. No other test runs at the same time, because the emulated processors
/// use all cores.
fn run_machines(machines: Machines) -> Result<Results> {
    let name = "cargo xtask vm";
    match machines {
        Ok(tests) => run_command(name, tests.command().arg("--ci"), "vm", SLOW_JOB_TIME_MAX),
        Err(reason) => Ok(Results::skipped(name.to_owned(), reason)),
    }
}

/// The jobs of the tests whose names contain one of `names`, the longest first.
fn jobs<'a>(tests: &'a Tests, names: &[&str]) -> Result<Vec<Job<'a>>> {
    let mut jobs = Vec::new();
    for program in tests.programs.iter().filter(|built| built.is_test) {
        let command = || {
            let mut command = Command::new(&program.path);
            command.current_dir(&program.directory).arg("--show-output");
            if let Some(directory) = &tests.swarm {
                command.env(BIN_DIR_VAR, directory);
            }
            command
        };
        if program.package != SWARMS {
            let mut command = command();
            command.args(names);
            jobs.push(Job {
                program,
                test: None,
                command,
            });
            continue;
        }
        let list = command().arg("--list").args(names).output();
        let list = list.with_context(|| program.path.display().to_string())?;
        let list = String::from_utf8(list.stdout)?;
        for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
            let mut command = command();
            command.args(["--exact", test]);
            jobs.push(Job {
                program,
                test: Some(test.to_owned()),
                command,
            });
        }
    }
    jobs.sort_by_key(|job| (!job.is_one_of(LONGEST), job.test.is_none()));
    Ok(jobs)
}

/// Runs the program of a test command that a user would type. Its output stays in a file next to
/// xtask.
fn run_command(
    name: &str,
    command: &mut Command,
    output: &str,
    limit: Duration,
) -> Result<Results> {
    let start = Instant::now();
    let directory = std::env::current_exe()?.with_file_name("test-output");
    std::fs::create_dir_all(&directory)?;
    let path = directory.join(format!("{output}.txt"));
    let file = File::create(&path).with_context(|| path.display().to_string())?;
    command.stdout(file.try_clone()?).stderr(file);
    let status =
        run_limited(command, limit).with_context(|| format!("failed to run {command:?}"))?;
    let output = std::fs::read(&path)?;
    let output = String::from_utf8_lossy(&output);
    let mut results = Results::read(&output);
    if !status.success() {
        println!("{}", failure(&output));
        if results.failed.is_empty() {
            results
                .failed
                .push(format!("({status} after {} s)", start.elapsed().as_secs()));
        }
    }
    if results.passed + results.failed.len() > 0 {
        let seconds = start.elapsed().as_secs_f64();
        println!("{seconds:6.1} s  {name}: {}", results.summary());
    }
    for test in &mut results.failed {
        *test = match name.ends_with(test.as_str()) {
            true => name.to_owned(),
            false => format!("{name} {test}"),
        };
    }
    Ok(results)
}

/// Runs a program and kills it if it takes too long.
fn run_limited(command: &mut Command, limit: Duration) -> Result<ExitStatus> {
    let start = Instant::now();
    let mut child = command.spawn()?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if start.elapsed() > limit {
            child.kill()?;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The part of a program's output that explains its failure.
fn failure(output: &str) -> &str {
    match output.find("\nfailures:\n") {
        Some(start) => &output[start..],
        None => output,
    }
}

/// The results of one or more test programs.
#[derive(Debug, Default)]
struct Results {
    /// Includes the skipped tests.
    passed: usize,
    failed: Vec<String>,
    skipped: Vec<(String, String)>,
}

impl Results {
    fn skipped(test: String, reason: String) -> Self {
        Self {
            passed: 1,
            skipped: vec![(test, reason)],
            ..Self::default()
        }
    }

    /// Reads the output of a test program that ran with `--show-output`.
    fn read(output: &str) -> Self {
        let mut results = Self::default();
        let mut test = "";
        let (successes, failures) = match output.rsplit_once("\nfailures:\n") {
            Some((before, names)) => (before.split("\nfailures:\n").next().unwrap_or(""), names),
            None => (output, ""),
        };
        for line in successes.lines() {
            if let Some(name) = line.strip_prefix("---- ") {
                test = name.trim_end_matches(" stdout ----");
            } else if let Some(reason) = line.strip_prefix("skipped: ") {
                // A test that wrote this past the harness adds its name.
                let named = reason.strip_suffix(')').and_then(|r| r.rsplit_once(" ("));
                let (reason, name) = match named {
                    Some(named) if test.is_empty() => named,
                    _ => (reason, test),
                };
                results.skipped.push((name.to_owned(), reason.to_owned()));
            }
        }
        let names = failures.lines().map_while(|line| line.strip_prefix("    "));
        results.failed = names.map(str::to_owned).collect();
        let result = output.rsplit_once("\ntest result: ");
        let words = result.and_then(|(_, result)| result.split_once(" passed"));
        let passed = words.and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok());
        results.passed = passed.unwrap_or(0);
        results
    }

    fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed.extend(other.failed);
        self.skipped.extend(other.skipped);
    }

    fn summary(&self) -> String {
        let (failed, skipped) = (self.failed.len(), self.skipped.len());
        let passed = self.passed.saturating_sub(skipped);
        format!("{passed} passed, {failed} failed, {skipped} skipped")
    }

    fn finish(&self, start: Instant) -> Result<()> {
        for (test, reason) in &self.skipped {
            println!("skipped {test}: {reason}");
        }
        println!("{} in {} s", self.summary(), start.elapsed().as_secs());
        if !self.failed.is_empty() {
            bail!("failed tests:\n  {}", self.failed.join("\n  "));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_tests_are_not_counted_as_passed() {
        let output = "
running 4 tests
skipped: needs busybox (d)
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
        let results = Results::read(output);
        let skipped = [("d", "needs busybox"), ("a", "needs root")];
        let skipped = skipped.map(|(test, reason)| (test.to_owned(), reason.to_owned()));
        assert_eq!(results.skipped, skipped);
        assert_eq!(results.failed, ["c"]);
        assert_eq!(results.summary(), "1 passed, 1 failed, 2 skipped");
        assert!(failure(output).contains("it broke"));
        assert!(!failure(output).contains("all is well"));
    }
}
