//! The program of `cargo xtask chaos`.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail};
use swarm_chaos::{History, Schedule, Violation, repeat, verdict};

struct Options {
    seed: u64,
    minutes: u64,
    nodes: u64,
    /// Comma-separated lists of the kinds of faults and of the steps to run. `None` selects all.
    faults: Option<String>,
    steps: Option<String>,
    /// Whether to search for fewer steps that still fail, after a failed run.
    shrinks: bool,
    /// The directory of an earlier run, whose history is checked again instead of a new run.
    check: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    let options = parse(std::env::args().skip(1))?;
    let violations = match &options.check {
        Some(dir) => {
            let file = dir.join("history.json");
            let bytes = std::fs::read(&file).with_context(|| file.display().to_string())?;
            let history: History = serde_json::from_slice(&bytes)?;
            verdict::conclude(&history, dir)?
        }
        None => run_and_shrink(&options)?,
    };
    Ok(if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Options> {
    let mut options = Options {
        seed: u64::from(UNIX_EPOCH.elapsed()?.subsec_micros()),
        minutes: 10,
        nodes: 5,
        faults: None,
        steps: None,
        shrinks: false,
        check: None,
    };
    while let Some(word) = words.next() {
        let (name, inline_value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (word.as_str(), None),
        };
        let mut value = || {
            let value = inline_value.map(str::to_owned).or_else(|| words.next());
            value.with_context(|| format!("{name} needs a value"))
        };
        match name {
            "--seed" => options.seed = parse_number(name, &value()?, 0..=u64::MAX)?,
            "--minutes" => options.minutes = parse_number(name, &value()?, 1..=1440)?,
            "--nodes" => options.nodes = parse_number(name, &value()?, 3..=20)?,
            "--faults" => options.faults = Some(value()?),
            "--steps" => options.steps = Some(value()?),
            "--check" => options.check = Some(PathBuf::from(value()?)),
            "--shrink" if inline_value.is_none() => options.shrinks = true,
            _ => bail!("unknown option {word:?}: `cargo xtask help` lists the valid ones"),
        }
    }
    Ok(options)
}

fn parse_number(name: &str, value: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let number = value.parse::<u64>().ok();
    let min = range.start();
    let max = range.end();
    number
        .filter(|number| range.contains(number))
        .with_context(|| format!("invalid {name} {value:?}: use a number from {min} to {max}"))
}

fn run_and_shrink(options: &Options) -> Result<Vec<Violation>> {
    let nodes = usize::try_from(options.nodes)?;
    let faults = options.faults.as_deref();
    let mut schedule = Schedule::generate(options.seed, nodes, options.minutes, faults)?;
    if let Some(steps) = &options.steps {
        repeat::select(&mut schedule, steps)?;
    }
    let dir = verdict::directory(&schedule)?;
    let violations = run(&schedule, &dir)?;
    if options.shrinks
        && let Some(first) = violations.first()
    {
        let mut attempt = 0;
        let shortest = repeat::shrink(schedule, |shorter| {
            attempt += 1;
            let found = run(shorter, &dir.join(format!("shrink-{attempt}")))?;
            anyhow::Ok(found.iter().any(|other| other.checker == first.checker))
        })?;
        let checker = first.checker;
        let command = repeat::command(&shortest);
        println!("The shortest run in which `{checker}` has failed:\n  {command}");
    }
    Ok(violations)
}

fn run(schedule: &Schedule, dir: &Path) -> Result<Vec<Violation>> {
    println!("{}", repeat::command(schedule));
    verdict::conclude(&swarm_chaos::run(schedule, dir)?, dir)
}
