//! Random mistakes and failures around a database, against the real control API and all leader
//! loops in virtual time.
//!
//! The rule: confirmed data stays reachable by its service, with one writer, or it is in the `trash`.
//! The exceptions are the `excuses`, such as a risk that the user has accepted. The test counts them.
//!
//! The `operator` issues each `command`. The `site` has the machines, each with a `disk`, on which
//! they carry out the `orders` of the leader. Every running task writes numbered rows to its
//! volume. The `ledger` knows which rows were confirmed, and checks the rule. It never asks the
//! product where a volume is, or whose it is.

mod command;
mod disk;
mod drains;
mod excuses;
mod ledger;
mod operator;
mod orders;
mod regressions;
mod releases;
mod site;
mod stack;
mod trash;

use std::cell::RefCell;

use test_machine::{number_from_env, short_or_long};

use self::command::Command;
use self::excuses::Tally;
use self::operator::Operator;
use crate::convergence::search::{Search, Verdict};

thread_local! {
    static TALLY: RefCell<Tally> = RefCell::default();
}

/// Issues the commands, then repairs the nodes and checks that the services have their data.
fn run(commands: &[Command]) -> Verdict {
    let mut operator = Operator::start();
    let verdict = commands.iter().try_for_each(|command| operator.issue(*command));
    verdict
        .and_then(|()| operator.heal())
        .map_err(|(rule, problem)| (rule, problem + &operator.summary()))?;
    TALLY.with_borrow_mut(|tally| tally.add(&operator.site.ledger.excuses));
    Ok(())
}

#[test]
fn no_sequence_of_mistakes_and_failures_loses_confirmed_data() {
    // The second number is the share without any excuse, in percent. A change must not lower it.
    let (count, checked_min) = short_or_long((140, 52), (1500, 35));
    TALLY.take();
    Search { generate: command::sequence, run }.assert_rules_hold(count);
    let tally = TALLY.take();
    eprintln!("{tally}");
    let selects_seeds = ["SEED", "FIRST_SEED", "RUN_SECONDS"]
        .iter()
        .any(|name| number_from_env::<u64>(name).is_some());
    assert!(selects_seeds || tally.checked_percent() >= checked_min, "{tally}");
}
