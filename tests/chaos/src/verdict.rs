//! Checks a history, writes its report and prints the verdict.

use std::path::{Path, PathBuf};

use anyhow::Result;
use harness::Programs;

use crate::check::{Violation, check};
use crate::history::{History, node_name};
use crate::{repeat, report};

/// The directory for the files of a run, next to the programs.
pub fn run_directory(seed: u64) -> Result<PathBuf> {
    let parent = Programs::find()?.swarmd.with_file_name("chaos");
    Ok(parent.join(format!("{seed}-{}", std::process::id())))
}

/// Checks a history, writes its report to `dir`, and prints and returns the violations. If there
/// are none, removes the disks of the nodes from `dir`, and keeps the report and the logs.
pub fn conclude(history: &History, dir: &Path) -> Result<Vec<Violation>> {
    let violations = check(history);
    let page = write_report(history, &violations, dir)?;
    for reason in &history.skipped {
        println!("Skipped {reason}");
    }
    for violation in &violations {
        let at = violation.at.as_secs_f64();
        let checker = violation.checker;
        println!("{at:6.1} s  {checker}: {}", violation.message);
    }
    println!("Report: {}", page.display());
    if violations.is_empty() {
        for node_dir in (0..history.schedule.nodes).map(|node| dir.join(node_name(node))) {
            // The state is in a disk image or a directory. An earlier check may have removed it.
            drop(std::fs::remove_file(node_dir.join("state.ext4")));
            drop(std::fs::remove_dir_all(node_dir.join("state")));
        }
        println!("Seed {} has passed", history.schedule.seed);
    } else {
        println!("Logs and disks: {}", dir.display());
        let count = violations.len();
        let command = match &history.year {
            Some(year) => year.plan.command(),
            None => repeat::command(&history.schedule),
        };
        println!("Failed with {count} violations. To repeat the run:\n  {command}");
    }
    Ok(violations)
}

/// Prints a summary, and returns the file with the details.
fn write_report(history: &History, violations: &[Violation], dir: &Path) -> Result<PathBuf> {
    if let Some(year) = &history.year {
        let table = dir.join("days.csv");
        std::fs::write(&table, year.table())?;
        println!("{}", year.summary());
        return Ok(table);
    }
    let page = dir.join("report.html");
    std::fs::write(&page, report::html(history, violations))?;
    std::fs::write(dir.join("timeline.svg"), report::timeline_svg(history, violations))?;
    println!("{}", report::summary(history));
    Ok(page)
}
