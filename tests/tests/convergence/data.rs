//! Random mistakes and failures around a database, against the real control API and all leader
//! loops in virtual time.
//!
//! The rule: confirmed data stays reachable by its service, with one writer, unless a command has
//! named that risk or the user has given the data up.
//!
//! The `operator` issues each `command`. The `site` has the machines, each with a `disk`, on which
//! they carry out the `orders` of the leader. Every running task writes numbered rows to its
//! volume. The `ledger` knows which rows were confirmed, and checks the rule. It never asks the
//! product where a volume is, or whose it is.

mod command;
mod disk;
mod ledger;
mod operator;
mod orders;
mod regressions;
mod site;
mod stack;

use test_machine::short_or_long;

use self::command::Command;
use self::operator::Operator;
use crate::convergence::search::{Search, Verdict};

/// Issues the commands, then repairs the nodes and checks that the services have their data.
fn run(commands: &[Command]) -> Verdict {
    let mut operator = Operator::start();
    let verdict = commands.iter().try_for_each(|command| operator.issue(*command));
    verdict
        .and_then(|()| operator.heal())
        .map_err(|(rule, problem)| (rule, problem + &operator.summary()))
}

#[test]
fn no_sequence_of_mistakes_and_failures_loses_confirmed_data() {
    Search { generate: command::sequence, run }.assert_rules_hold(short_or_long(140, 1500));
}
