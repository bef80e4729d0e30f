//! The program of `cargo xtask chaos` and `cargo xtask story`.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use swarm_chaos::story::{self, Limit};
use swarm_chaos::year::Plan;
use swarm_chaos::{History, Schedule, Violation, repeat, verdict};

/// The options that a run with `--days` accepts.
const YEAR_OPTIONS: [&str; 4] = ["--days", "--managers", "--seed", "--faults"];
const STORY_OPTIONS: [&str; 4] = ["--seed", "--minutes", "--steps", "--shrink"];

struct Options {
    seed: u64,
    minutes: Option<u64>,
    nodes: u64,
    /// Selects a run of simulated days instead of one with overlapping faults.
    days: Option<u64>,
    managers: Option<usize>,
    /// A comma-separated list of the kinds of faults. `None` selects all.
    faults: Option<String>,
    /// The IDs of the scheduled faults and commands to run, such as `0-4,7`. `None` selects all.
    steps: Option<String>,
    /// Whether to search for fewer steps that still fail, after a failed run.
    should_shrink: bool,
    /// The directory of an earlier run, whose history is checked again instead of a new run.
    recheck_dir: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    let mut words = std::env::args().skip(1).peekable();
    if words.next_if_eq("story").is_some() {
        return run_stories(words.collect());
    }
    let options = parse_options(words)?;
    let violations = match (&options.recheck_dir, options.days) {
        (Some(dir), _) => {
            let file = dir.join("history.json");
            let bytes = std::fs::read(&file).with_context(|| file.display().to_string())?;
            let history: History = serde_json::from_slice(&bytes)?;
            verdict::conclude(&history, dir)?
        }
        (None, Some(days)) => run_year(&options, usize::try_from(days)?)?,
        (None, None) => run_and_shrink(&options)?,
    };
    Ok(if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        seed: u64::from(UNIX_EPOCH.elapsed()?.subsec_micros()), // Random, and short.
        minutes: None,
        nodes: 5,
        days: None,
        managers: None,
        faults: None,
        steps: None,
        should_shrink: false,
        recheck_dir: None,
    };
    let mut unfit_for_days = None;
    while let Some(word) = words.next() {
        let (name, inline_value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (word.as_str(), None),
        };
        let mut take_value = || {
            let given = inline_value.map(str::to_owned).or_else(|| words.next());
            given.with_context(|| format!("{name} needs a value"))
        };
        if !YEAR_OPTIONS.contains(&name) {
            unfit_for_days = Some(name.to_owned());
        }
        match name {
            "--seed" => options.seed = parse_number(name, &take_value()?, 0..=u64::MAX)?,
            "--minutes" => options.minutes = Some(parse_number(name, &take_value()?, 1..=1440)?),
            // The first three nodes are the managers.
            "--nodes" => options.nodes = parse_number(name, &take_value()?, 3..=20)?,
            "--days" => options.days = Some(parse_number(name, &take_value()?, 1..=3650)?),
            "--managers" => {
                options.managers = match take_value()?.as_str() {
                    "1" => Some(1),
                    "3" => Some(3),
                    value => bail!("invalid {name} {value:?}: use 1 or 3"),
                }
            }
            "--faults" => options.faults = Some(take_value()?),
            "--steps" => options.steps = Some(take_value()?),
            "--check" => options.recheck_dir = Some(PathBuf::from(take_value()?)),
            "--shrink" if inline_value.is_none() => options.should_shrink = true,
            _ => bail!("unknown option {word:?}: `cargo xtask help` lists the valid ones"),
        }
    }
    if let (Some(_), Some(name)) = (options.days, unfit_for_days) {
        bail!("{name} cannot be combined with --days");
    }
    ensure!(options.days.is_some() || options.managers.is_none(), "--managers needs --days");
    Ok(options)
}

fn parse_number(name: &str, value: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let min = range.start();
    let max = range.end();
    let valid = value.parse::<u64>().ok().filter(|number| range.contains(number));
    valid.with_context(|| format!("invalid {name} {value:?}: use a number from {min} to {max}"))
}

fn run_stories(words: Vec<String>) -> Result<ExitCode> {
    for word in words.iter().filter(|word| word.starts_with("--")) {
        let is_valid = STORY_OPTIONS.iter().any(|name| word.split('=').next() == Some(name));
        ensure!(is_valid, "unknown option {word:?}: use {}", STORY_OPTIONS.join(", "));
    }
    let options = parse_options(words.into_iter())?;
    let limit = match (&options.steps, options.minutes) {
        (Some(_), Some(_)) => bail!("--minutes cannot be combined with --steps"),
        (Some(names), None) => Limit::Steps(names.split(',').map(str::to_owned).collect()),
        (None, Some(minutes)) => Limit::Time(Duration::from_mins(minutes)),
        (None, None) => Limit::AllPairs,
    };
    let failures = story::run(options.seed, limit)?;
    let Some(first) = failures.first() else { return Ok(ExitCode::SUCCESS) };
    if options.should_shrink {
        story::shrink(options.seed, first)?;
    }
    Ok(ExitCode::FAILURE)
}

fn run_year(options: &Options, days: usize) -> Result<Vec<Violation>> {
    let managers = options.managers.unwrap_or(3);
    let plan = Plan::generate(options.seed, days, managers, options.faults.as_deref())?;
    let dir = verdict::run_directory(plan.seed)?;
    println!("{}", plan.command());
    verdict::conclude(&swarm_chaos::run_year(&plan, &dir)?, &dir)
}

fn run_and_shrink(options: &Options) -> Result<Vec<Violation>> {
    let nodes = usize::try_from(options.nodes)?;
    let faults = options.faults.as_deref();
    let mut schedule =
        Schedule::generate(options.seed, nodes, options.minutes.unwrap_or(10), faults)?;
    if let Some(steps) = &options.steps {
        repeat::select(&mut schedule, steps)?;
    }
    let dir = verdict::run_directory(schedule.seed)?;
    let violations = run_and_check(&schedule, &dir)?;
    if options.should_shrink
        && let Some(&Violation { checker, .. }) = violations.first()
    {
        let mut attempt = 0;
        let shortest = repeat::shrink(schedule, |shorter| {
            attempt += 1;
            let remaining = run_and_check(shorter, &dir.join(format!("shrink-{attempt}")))?;
            anyhow::Ok(remaining.iter().any(|violation| violation.checker == checker))
        })?;
        let command = repeat::command(&shortest);
        println!("The shortest run in which `{checker}` has failed:\n  {command}");
    }
    Ok(violations)
}

fn run_and_check(schedule: &Schedule, dir: &Path) -> Result<Vec<Violation>> {
    println!("{}", repeat::command(schedule));
    verdict::conclude(&swarm_chaos::run(schedule, dir)?, dir)
}
