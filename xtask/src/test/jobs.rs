//! Divides the tests into jobs, orders them, and runs several at the same time.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::panic::{catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::idle::CoreTimes;
use super::results::{self, Results};
use crate::build::{BIN_DIR_VAR, Executable, lab_command};
use crate::selection::LEVELS_PACKAGE;

/// Passes the [`Size`] of the run to the tests, which choose their number of repetitions by it.
const SIZE_VAR: &str = "SWARM_TEST_SIZE";

/// The package whose tests run whole swarms. Each of its tests is a job.
const E2E_PACKAGE: &str = "swarm-e2e";

/// The levels of [`LEVELS_PACKAGE`] that run daemons in real time, instead of simulating them.
const REAL_TIME_LEVELS: [&str; 2] = ["cluster::", "security::"];

/// The package whose test runs as many daemons as the cores allow, so it takes all slots.
const WIDE_PACKAGE: &str = "swarm-conformance";

/// Part of the name of tests that download much, or for which a short run has no time. Each of them
/// is a job.
const SLOW: &str = "slow::";

/// The packages and tests that take the longest. They start first, so that none of them runs alone
/// at the end.
const LONGEST: &[&str] = &[
    WIDE_PACKAGE,
    "cluster::slow::upgrade::running_swarm_is_upgraded_and_downgraded",
    "cluster::membership::slow::five_daemons_survive_random_membership_commands",
    "swarm-chaos",
    "operation::manual::tutorial_works_as_written",
    "swarm-shim",
    "operation::manual::guide_to_backup_files_works_as_written",
    "network::partition::slow::cluster_converges_after_every_partition",
    "swarm-tests",
    "operation::examples::slow::stacks_are_deployed_updated_rolled_back_and_removed",
    "storage::stored::stored_state_of_earlier_versions_opens",
    "storage::volumes::task_returns_to_its_volume",
    "storage::backups::service_returns_with_its_data_after_the_loss_of_its_node",
    "swarm-raft",
    "swarmctl",
    "operation::exec::command_reaches_every_node_through_every_manager",
    "swarm-network",
    "network::nat::mesh_connects_workers_behind_different_routers",
    "swarm-nft",
    "swarm-builder",
    "swarm-containers",
    "swarm-proxy",
    "xtask",
];

/// Time limits of a job. On 2 slow and busy cores, the longest jobs need less than half as long.
const SHORT_TIME_MAX: Duration = Duration::from_mins(15);
pub(super) const LONG_TIME_MAX: Duration = Duration::from_mins(45);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The most jobs that run in addition to [`parallel_jobs`], because the cores were idle.
const EXTRA_JOBS_MAX: usize = 3;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The extent of a run: `--all` makes it long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    Short,
    Long,
}

pub(super) struct Tests {
    pub(super) executables: Vec<Executable>,
    /// Directory of `swarmd` and the other programs, unless no test runs them.
    pub(super) bin_dir: Option<PathBuf>,
}

/// Tests of one program that run in one process.
struct Job<'a> {
    program: &'a Executable,
    /// The name of a test or of a module, which selects them on a command line. `None` for all
    /// selected tests of the program that are not slow.
    filter: Option<String>,
    tests: Vec<String>,
}

impl Job<'_> {
    fn is_slow(&self) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.contains(SLOW))
    }

    /// The command that repeats `failure`, which is a test or describes a crash of the whole job.
    fn repeat_command(&self, failure: &str, size: Size) -> String {
        let all = if size == Size::Long { " --all" } else { "" };
        let command = format!("cargo xtask test{all} -p {}", self.program.package);
        if self.tests.iter().any(|test| test == failure) {
            return format!("{command} {failure}");
        }
        match &self.filter {
            Some(filter) => format!("{command} {filter}  # {failure}"),
            None => format!("{command}  # {failure}"),
        }
    }

    /// Jobs with a lower rank start earlier: [`LONGEST`], slow tests, single tests and modules, and
    /// last whole programs. Most of those finish in a second, so they fill the gaps.
    fn rank(&self) -> (usize, bool, bool) {
        let name = match &self.filter {
            Some(test) if self.is_slow() || self.program.package == E2E_PACKAGE => test,
            _ => &self.program.package,
        };
        let position = LONGEST.iter().position(|entry| entry == name).unwrap_or(LONGEST.len());
        let is_quick = !self.is_slow();
        let is_whole_program = self.filter.is_none();
        (position, is_quick, is_whole_program)
    }
}

/// The jobs of a run, in the order of their start.
pub(super) struct Plan<'a> {
    tests: &'a Tests,
    size: Size,
    jobs: Vec<Job<'a>>,
    /// Number of slow tests that match, but do not run.
    pub(super) omitted: usize,
}

/// Plans the tests whose names contain one of `names`, or all tests if there are none.
pub(super) fn plan<'a>(tests: &'a Tests, names: &[&str], size: Size) -> Result<Plan<'a>> {
    let mut jobs = Vec::new();
    for program in tests.executables.iter().filter(|executable| executable.is_test) {
        jobs.extend(divide_into_jobs(program, list(program, names)?));
    }
    ensure!(!jobs.is_empty(), "no test matches {}", names.join(" "));
    let omitted = select_and_order(&mut jobs, size);
    Ok(Plan { tests, size, jobs, omitted })
}

/// The tests of a program whose names contain one of `names`, or all if there are none.
fn list(program: &Executable, names: &[&str]) -> Result<Vec<String>> {
    let path = program.path.display();
    let listing = Command::new(&program.path).arg("--list").args(names).output();
    let output = listing.with_context(|| path.to_string())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{path} --list: {errors}");
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

fn divide_into_jobs(program: &Executable, tests: Vec<String>) -> Vec<Job<'_>> {
    let mut by_filter: BTreeMap<Option<String>, Vec<String>> = BTreeMap::new();
    for test in tests {
        let filter = if program.package == E2E_PACKAGE || test.contains(SLOW) {
            Some(test.clone())
        } else if program.package == LEVELS_PACKAGE {
            let top_module = test.split_inclusive("::").next();
            top_module.map(str::to_owned)
        } else {
            None
        };
        by_filter.entry(filter).or_default().push(test);
    }
    by_filter.into_iter().map(|(filter, tests)| Job { program, filter, tests }).collect()
}

/// Orders the jobs. Removes the slow ones from a short run, unless all selected tests are slow.
/// Returns the number of removed tests: each slow test is a job.
fn select_and_order(jobs: &mut Vec<Job<'_>>, size: Size) -> usize {
    let count = jobs.len();
    if size == Size::Short && !jobs.iter().all(Job::is_slow) {
        jobs.retain(|job| !job.is_slow());
    }
    jobs.sort_by_key(Job::rank);
    count - jobs.len()
}

/// The number of jobs that always run at the same time. It exceeds the cores by two, because some
/// jobs always wait for timers. With more than eight, daemons could miss their heartbeats.
fn parallel_jobs(cores: usize) -> usize {
    (cores + 2).min(8)
}

impl Plan<'_> {
    pub(super) fn omit_real_time_levels(&mut self) {
        self.jobs.retain(|job| {
            !job.filter.as_deref().is_some_and(|level| REAL_TIME_LEVELS.contains(&level))
        });
    }

    pub(super) fn has_slow_tests(&self) -> bool {
        self.jobs.iter().any(Job::is_slow)
    }

    /// Runs the jobs in their order. Whenever they leave a core idle, for example while their nodes
    /// wait for grace periods, a short job from the end of the queue fills the gap.
    pub(super) fn run(&self) -> Result<Results> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let slots = parallel_jobs(cores);
        let weight = |job: &Job<'_>| if job.program.package == WIDE_PACKAGE { slots } else { 1 };
        let mut queue: VecDeque<_> = self.jobs.iter().collect();
        let mut total = Results::default();
        let (sender, finished) = mpsc::sync_channel(self.jobs.len());
        std::thread::scope(|scope| {
            let mut used = 0;
            let mut is_idle = false;
            while used > 0 || !queue.is_empty() {
                let next = if used < slots {
                    queue.pop_front()
                } else if is_idle && used < slots + EXTRA_JOBS_MAX {
                    queue.pop_back()
                } else {
                    None
                };
                is_idle = false;
                if let Some(job) = next {
                    used += weight(job);
                    let sender = sender.clone();
                    // Without its message, a panic would leave this loop waiting forever.
                    scope.spawn(move || {
                        drop(sender.send((job, catch_unwind(|| self.run_job(job)))))
                    });
                    continue;
                }
                let before = CoreTimes::read(cores);
                if let Ok((job, outcome)) = finished.recv_timeout(IDLE_CHECK_INTERVAL) {
                    used -= weight(job);
                    total.add(outcome.unwrap_or_else(|panic| resume_unwind(panic))?);
                } else if let Some((earlier, now)) = before.zip(CoreTimes::read(cores)) {
                    is_idle = now.is_idle_since(earlier);
                }
            }
            Ok(total)
        })
    }

    fn run_job(&self, job: &Job<'_>) -> Result<Results> {
        let program = job.program;
        let file_name = program.path.file_name().context("a program has a name")?;
        let mut file_stem = file_name.to_string_lossy().into_owned();
        let mut title = format!("{} {}", program.package, program.selector);
        if let Some(filter) = &job.filter {
            file_stem = format!("{file_stem}-{}", filter.replace("::", "-"));
            title = format!("{title} {filter}");
        }
        let limit =
            if self.size == Size::Long || job.is_slow() { LONG_TIME_MAX } else { SHORT_TIME_MAX };
        let mut results = run_command(&title, &mut self.command(job), &file_stem, limit)?;
        for failure in &mut results.failed {
            *failure = job.repeat_command(failure, self.size);
        }
        Ok(results)
    }

    fn command(&self, job: &Job<'_>) -> Command {
        let mut command = lab_command(&job.program.path);
        command.current_dir(&job.program.directory);
        command.args(["--show-output", "--exact"]).args(&job.tests);
        command.env(SIZE_VAR, if self.size == Size::Long { "long" } else { "short" });
        if let Some(directory) = &self.tests.bin_dir {
            command.env(BIN_DIR_VAR, directory);
        }
        command
    }
}

/// Runs a test program, and reports its results under `title`. Its output stays in
/// `test-output/{file_stem}.txt` next to xtask.
pub(super) fn run_command(
    title: &str,
    command: &mut Command,
    file_stem: &str,
    limit: Duration,
) -> Result<Results> {
    let start = Instant::now();
    let directory = std::env::current_exe()?.with_file_name("test-output");
    std::fs::create_dir_all(&directory)?;
    let path = directory.join(format!("{file_stem}.txt"));
    let file = File::create(&path).with_context(|| path.display().to_string())?;
    command.stdout(file.try_clone()?).stderr(file);
    let status =
        run_limited(command, limit).with_context(|| format!("failed to run {command:?}"))?;
    let seconds = start.elapsed().as_secs_f64();
    let output = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
    let mut results = Results::read(&output);
    if !status.success() {
        println!("{}", results::failure_output(&output));
        if results.failed.is_empty() {
            // After a crash or a timeout, the exit status stands in for the name of a test.
            results.failed.push(format!("({status} after {seconds:.0} s)"));
        }
    }
    println!("{seconds:6.1} s  {title}: {}", results.summary());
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
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(package: &str) -> Executable {
        Executable {
            path: package.into(),
            package: package.to_owned(),
            directory: ".".into(),
            selector: "--lib".to_owned(),
            is_test: true,
        }
    }

    fn jobs<'a>(program: &'a Executable, tests: &[&str]) -> Vec<Job<'a>> {
        divide_into_jobs(program, tests.iter().map(|&test| test.into()).collect())
    }

    fn names<'a>(jobs: &'a [Job<'_>]) -> Vec<&'a str> {
        jobs.iter().map(|job| job.filter.as_deref().unwrap_or(&job.program.package)).collect()
    }

    #[test]
    fn swarms_and_slow_tests_are_jobs_of_their_own() {
        let e2e = program(E2E_PACKAGE);
        let other = program("other");
        assert_eq!(names(&jobs(&e2e, &["a", "b"])), ["a", "b"]);
        let mixed = jobs(&other, &["a", "slow::b", "c"]);
        assert_eq!(names(&mixed), ["other", "slow::b"]);
        assert_eq!(mixed[0].tests, ["a", "c"]);
        assert!(jobs(&other, &[]).is_empty());
    }

    #[test]
    fn each_level_of_tests_is_a_job() {
        let levels = program(LEVELS_PACKAGE);
        let divided = jobs(&levels, &["a::b::c", "a::d", "a::slow::e", "f::g"]);
        assert_eq!(names(&divided), ["a::", "a::slow::e", "f::"]);
        assert_eq!(divided[0].tests, ["a::b::c", "a::d"]);
    }

    #[test]
    fn slow_tests_run_with_all_or_if_only_they_are_named() {
        let e2e = program(E2E_PACKAGE);
        for (tests, size, expected, omitted) in [
            (&["a", "b::slow::c"][..], Size::Short, &["a"][..], 1),
            (&["a", "b::slow::c"], Size::Long, &["b::slow::c", "a"], 0),
            (&["b::slow::c"], Size::Short, &["b::slow::c"], 0),
        ] {
            let mut jobs = jobs(&e2e, tests);
            assert_eq!(select_and_order(&mut jobs, size), omitted, "{tests:?} {size:?}");
            assert_eq!(names(&jobs), expected, "{tests:?} {size:?}");
        }
    }

    #[test]
    fn failures_are_repeated_with_xtask() {
        let levels = program(LEVELS_PACKAGE);
        let job = &jobs(&levels, &["a::b"])[0];
        assert_eq!(job.repeat_command("a::b", Size::Short), "cargo xtask test -p swarm-tests a::b");
        let after_crash = job.repeat_command("(signal: 9)", Size::Long);
        assert_eq!(after_crash, "cargo xtask test --all -p swarm-tests a::  # (signal: 9)");
    }

    #[test]
    fn longest_jobs_start_first() {
        let e2e = program(E2E_PACKAGE);
        let other = program("other");
        let mut all = jobs(&other, &["a"]);
        all.extend(jobs(&e2e, &["b", LONGEST[1]]));
        select_and_order(&mut all, Size::Long);
        assert_eq!(names(&all), [LONGEST[1], "b", "other"]);
    }

    #[test]
    fn programs_receive_the_size_and_their_tests() {
        let tests = Tests { executables: vec![program("other")], bin_dir: None };
        let plan = Plan {
            tests: &tests,
            size: Size::Long,
            jobs: jobs(&tests.executables[0], &["a"]),
            omitted: 0,
        };
        let command = plan.command(&plan.jobs[0]);
        let arguments: Vec<_> = command.get_args().collect();
        assert_eq!(arguments, ["--show-output", "--exact", "a"]);
        let variables: Vec<_> = command.get_envs().collect();
        assert_eq!(variables, [(SIZE_VAR.as_ref(), Some("long".as_ref()))]);
    }
}
