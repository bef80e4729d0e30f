//! The story test: one swarm lives through the steps of the guides, in any order.
//!
//! `story/steps.txt` has the steps with their prices, and the *settings*, which are effects that
//! last. A *story* is a sequence of steps in one playground, and a *run* begins new stories until it
//! reaches its [`Limit`]. It prefers pairs of a setting and a step that it has not tried:
//!
//! ```text
//! step        settings before it     new pairs
//! ci-key      uploads                (uploads, ci-key)
//! promote     uploads, ci            (uploads, promote), (ci, promote)
//! ```
//!
//! After a broken promise, the story continues if the site works. Otherwise the next one begins.

mod choice;
mod judge;
mod laptop;
mod table;
mod team;
mod visitors;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use self::choice::Chooser;
use self::table::{Settings, Step, Table};
use self::team::Team;
use crate::check::Violation;
use crate::repeat::shrink_steps;
use crate::verdict;

/// A longer story would give a script that is too long to follow.
const STORY_STEPS_MAX: usize = 60;
/// A step that always fails can hide pairs, so [`Limit::AllPairs`] gives up after so many stories.
const FAILED_STORIES_MAX: usize = 3;

/// The end of a run.
#[derive(Clone, Debug)]
pub enum Limit {
    AllPairs,
    /// No step begins after this time.
    Time(Duration),
    /// The number of steps that the seed selects.
    Count(usize),
    /// One story with the steps of these names. It omits those whose precondition does not hold.
    Steps(Vec<String>),
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The story up to the step that has failed.
    pub steps: Vec<String>,
    pub violation: Violation,
}

struct Run<'a> {
    table: &'a Table,
    chooser: Chooser<'a>,
    limit: Limit,
    dir: PathBuf,
    start: Instant,
    is_aborted: Arc<AtomicBool>,
    step_count: usize,
    failures: Vec<Failure>,
}

/// Runs stories, and prints each step and a summary.
///
/// # Errors
/// If the table is invalid, or the first day of a story fails.
pub fn run(seed: u64, limit: Limit) -> Result<Vec<Failure>> {
    let table = Table::read()?;
    if let Limit::Steps(names) = &limit {
        names.iter().try_for_each(|name| table.step(name).map(drop))?;
    }
    let mut run = Run {
        table: &table,
        chooser: Chooser::new(&table, seed),
        limit,
        dir: verdict::run_directory(seed)?,
        start: Instant::now(),
        is_aborted: crate::run::cluster::abort_on_signals()?,
        step_count: 0,
        failures: Vec::new(),
    };
    let mut failed_stories = 0;
    for number in 1.. {
        run.print(&format!("Story {number} of seed {seed}"));
        let earlier_failures = run.failures.len();
        run.run_story(number)?;
        failed_stories += usize::from(run.failures.len() > earlier_failures);
        let is_over = match run.limit {
            Limit::AllPairs => failed_stories == FAILED_STORIES_MAX,
            Limit::Steps(_) => true,
            Limit::Time(_) | Limit::Count(_) => false,
        };
        if is_over || run.has_reached_limit() {
            break;
        }
    }
    ensure!(!run.is_aborted.load(Ordering::Relaxed), "interrupted; see {}", run.dir.display());
    run.print_summary(seed);
    Ok(run.failures)
}

/// Drops steps while the last one still breaks the same promise, and prints the shortest story.
///
/// # Errors
/// As for [`run`].
pub fn shrink(seed: u64, failure: &Failure) -> Result<()> {
    let (last, earlier) = failure.steps.split_last().context("a failure has a step")?;
    let with_last = |steps: &[String]| [steps, std::slice::from_ref(last)].concat();
    let shortest = shrink_steps(earlier.to_vec(), |shorter| {
        let found = run(seed, Limit::Steps(with_last(shorter)))?;
        anyhow::Ok(found.iter().any(|other| {
            other.steps.last() == Some(last) && other.violation.checker == failure.violation.checker
        }))
    })?;
    println!("The shortest story in which it has failed:\n  {}", command(&with_last(&shortest)));
    Ok(())
}

fn command(steps: &[String]) -> String {
    format!("cargo xtask story --steps {}", steps.join(","))
}

impl<'a> Run<'a> {
    fn print(&self, text: &str) {
        println!("{:6.0} s  {text}", self.start.elapsed().as_secs_f64());
    }

    fn has_reached_limit(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
            || match &self.limit {
                Limit::AllPairs => self.chooser.is_complete(),
                Limit::Time(time) => self.start.elapsed() >= *time,
                Limit::Count(count) => self.step_count >= *count,
                Limit::Steps(names) => names.is_empty(),
            }
    }

    fn next_step(&mut self, settings: Settings, position: usize) -> Option<&'a Step> {
        let Limit::Steps(names) = &mut self.limit else {
            return (position < STORY_STEPS_MAX).then(|| self.chooser.choose(settings))?;
        };
        while !names.is_empty() {
            let step = self.table.step(&names.remove(0)).ok()?;
            if step.is_possible(settings) {
                return Some(step);
            }
        }
        None
    }

    fn run_story(&mut self, number: usize) -> Result<()> {
        let dir = self.dir.join(format!("story-{number}"));
        let mut team = Team::start(self.table, &dir, self.start, Arc::clone(&self.is_aborted))
            .with_context(|| format!("the first day has failed; see {}", dir.display()))?;
        let mut settings = self.table.initial;
        let mut steps = Vec::new();
        let earlier_failures = self.failures.len();
        while !self.has_reached_limit()
            && let Some(step) = self.next_step(settings, steps.len())
        {
            self.print(&format!("{} ({})", step.name, self.table.names(settings).join(", ")));
            steps.push(step.name.clone());
            let result = team.take(step, settings);
            if self.is_aborted.load(Ordering::Relaxed) {
                break;
            }
            self.step_count += 1;
            self.chooser.record(step, settings);
            settings = step.after(settings);
            for violation in result.violations {
                self.print(&format!("  FAILED {}: {}", violation.checker, violation.message));
                self.failures.push(Failure { steps: steps.clone(), violation });
            }
            if !result.can_continue {
                break;
            }
        }
        if self.failures.len() > earlier_failures {
            let script = team.keep_files()?;
            println!(
                "\nTo repeat the story, paste this into `cargo xtask demo --shell`:\n{script}"
            );
        }
        Ok(())
    }

    fn print_summary(&self, seed: u64) {
        let (tried, possible) = self.chooser.coverage();
        println!(
            "\n{} steps have covered {tried} of {possible} pairs of a setting and a step ({} %)",
            self.step_count,
            tried * 100 / possible
        );
        let mut printed = BTreeSet::new();
        for Failure { steps, violation } in &self.failures {
            let Violation { checker, message, .. } = violation;
            if printed.insert((steps.last(), checker)) {
                println!("{checker}: {message}\n  {}", command(steps));
            }
        }
        if self.failures.is_empty() {
            println!("Seed {seed} has passed");
            drop(std::fs::remove_dir_all(&self.dir)); // What remains does no harm.
        } else {
            let count = self.failures.len();
            println!("Failed with {count} violations. Scripts and logs: {}", self.dir.display());
        }
    }
}
