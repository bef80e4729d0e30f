//! A team that damages the data of the stack `diary` after each release, and returns to the saved copy.
//!
//! The stack has the services of `books`. Each round writes the row `entry N`, releases version N,
//! writes `damage N`, and runs `rollback --data`. All entries must stay, and the damage must go.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::TIMEOUT;

use super::application::{WAIT_FLAG, WORK_TIMEOUT};
use super::clients;
use super::cluster::Cluster;

const PORT: u16 = 8083;
const STEP_PAUSE: Duration = Duration::from_secs(2);
const DEPLOY: &str = "deploy -q --resolve-image changed";

/// A step is repeated until it succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write,
    Release { target: u64 },
    Damage { target: u64 },
    Return { target: u64 },
    Verify,
}

pub(super) struct Diary<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    round: u64,
    step: Step,
    /// Selects the node of the next request.
    attempts: usize,
}

impl<'a> Diary<'a> {
    pub(super) fn install(cluster: &'a Cluster) -> Result<Self> {
        let dir = cluster.dir.join("diary");
        std::fs::create_dir(&dir)?;
        let mut diary = Self { cluster, dir, round: 0, step: Step::Write, attempts: 0 };
        cluster.retry(TIMEOUT, || diary.deploy(&format!("--wait {WAIT_FLAG}")))?;
        diary.round = 1;
        Ok(diary)
    }

    /// Works until `is_over` is set. Faults can make each step fail.
    pub(super) fn run(&mut self, is_over: &AtomicBool) {
        while !is_over.load(Ordering::Relaxed) {
            drop(self.advance());
            std::thread::sleep(STEP_PAUSE);
        }
    }

    /// Whatever the faults have left, the present round must end.
    pub(super) fn finish(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let last = self.round;
        while self.round == last {
            cluster.retry(TIMEOUT, || self.advance())?;
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<()> {
        self.attempts += 1;
        let next = self.take_step();
        let outcome = next.as_ref().map_or_else(|error| format!("{error:#}"), |_| "done".into());
        self.cluster.print(&format!("{:?} of diary {}: {outcome}", self.step, self.round));
        self.step = next?;
        self.round += u64::from(self.step == Step::Write);
        Ok(())
    }

    fn take_step(&self) -> Result<Step> {
        let round = self.round;
        Ok(match self.step {
            Step::Write => {
                self.request(&format!("write entry {round}"))?;
                let numbers = self.ctl("stack history --format {{.Number}} diary")?;
                Step::Release { target: numbers.lines().last().context("no history")?.parse()? }
            }
            Step::Release { target } => {
                self.deploy("--detach").map(|()| Step::Damage { target })?
            }
            Step::Damage { target } => {
                self.request(&format!("write damage {round}")).map(|_| Step::Return { target })?
            }
            Step::Return { target } => {
                match self.ctl(&format!("rollback --data --yes --to {target} {WAIT_FLAG} diary")) {
                    // A full disk can have taken the copy.
                    Err(error) if error.to_string().contains("no longer in the trash") => {
                        Step::Write
                    }
                    returned => returned.map(|_| Step::Verify)?,
                }
            }
            Step::Verify => {
                let rows = self.request("rows")?;
                self.cluster.record_error("the rows of diary", check_rows(&rows, round));
                Step::Write
            }
        })
    }

    fn deploy(&self, flags: &str) -> Result<()> {
        let text = include_str!("books.yaml")
            .replace("$VERSION", &self.round.to_string())
            .replace("$DATABASE", "0")
            .replace("$BEHAVIOR", "Works")
            .replace("$PORT", &PORT.to_string());
        let file = self.dir.join("compose.yaml");
        std::fs::write(&file, text)?;
        self.ctl(&format!("{DEPLOY} {flags} -f {} diary", file.display())).map(drop)
    }

    fn ctl(&self, line: &str) -> Result<String> {
        let (manager, _nodes) = self.cluster.list_nodes(self.node())?;
        self.cluster.ctl_within(WORK_TIMEOUT, manager, line)
    }

    fn request(&self, line: &str) -> Result<String> {
        clients::request_at(SocketAddr::new(self.cluster.addresses[self.node()], PORT), line)
    }

    fn node(&self) -> usize {
        self.attempts % self.cluster.addresses.len()
    }
}

pub(super) fn remove(cluster: &Cluster) -> Result<()> {
    let manager = cluster.retry(TIMEOUT, || cluster.manager())?;
    cluster.ctl_within(TIMEOUT, manager, "stack rm --wait diary").map(drop)
}

/// Checks the rows after the return of a round.
fn check_rows(rows: &str, round: u64) -> Result<()> {
    let has = |row: String| rows.lines().any(|line| line == row);
    ensure!(!has(format!("damage {round}.")), "the damage of round {round} has stayed");
    let lost = Vec::from_iter((1..=round).filter(|number| !has(format!("entry {number}."))));
    ensure!(lost.is_empty(), "the return of round {round} has lost the entries {lost:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_keeps_all_entries_and_no_damage() {
        check_rows("entry 1.\nentry 2.", 2).unwrap();
        check_rows("entry 2.", 2).unwrap_err();
        check_rows("entry 1.\nentry 2.\ndamage 2.", 2).unwrap_err();
    }
}
