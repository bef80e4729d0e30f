//! Random releases of an application with a database, a migration, a web server and a worker,
//! against the real control API and all leader loops in virtual time.
//!
//! The `team` issues each `command`, as an operator or as a deployer, and checks where its releases
//! and rollbacks end. The `database` watches the containers, and lets migrations fail as real ones
//! would. Neither reads how the managers record the progress of a deployment.

mod command;
mod database;
mod files;
mod team;

use test_machine::short_or_long;
use types::stack::Rules;
use types::task::RestartCondition;

use self::command::Command;
use self::files::Files;
use self::team::Team;
use crate::convergence::search::{Search, Verdict};

/// Issues the commands between a first and a last release, which must both succeed.
fn run(commands: &[Command]) -> Verdict {
    let rules =
        if commands.contains(&Command::ComposeRules) { Rules::Compose } else { Rules::Docker };
    let restart = if commands.contains(&Command::Retries) {
        RestartCondition::OnFailure
    } else {
        RestartCondition::None
    };
    let mut team = Team::start(Files::new(rules, restart));
    let mut all = command::OPENING.iter().chain(commands).chain(&command::ENDING);
    all.try_for_each(|command| team.issue(*command))
        .map_err(|(rule, problem)| (rule, problem + &team.summary()))
}

#[test]
fn no_sequence_of_releases_with_migrations_gets_stuck() {
    Search { generate: command::sequence, run }.assert_rules_hold(short_or_long(25, 1000));
}

#[test]
fn everyday_releases_with_migrations_keep_the_rules() {
    use command::Command::{
        ChangeLeader, ComposeRules, Deploy, Edit, Lock, NewPassword, Retries, Rollback,
        RunMigration, Scale, Settle, Tune, Unlock, Wait,
    };
    use command::Release::{Good, MigrationFails, MigrationHangs};
    use command::User::{Deployer, Operator};

    #[rustfmt::skip]
    let sequences: [&[Command]; 11] = [
        // One deployment restarts the database and migrates it.
        &[NewPassword, Edit(Good), Deploy(Operator), Wait(1), ChangeLeader],
        // The earlier migration would refuse the schema.
        &[Edit(Good), Deploy(Deployer), Settle, Rollback(Deployer)],
        // A pipeline runs again after a passing failure.
        &[Lock, Edit(Good), Deploy(Deployer), Settle, Unlock, Deploy(Deployer)],
        // The working version needs more replicas after a failed migration.
        &[Edit(MigrationFails), Deploy(Operator), Settle, Scale(4)],
        // The next release arrives during a migration.
        &[Edit(Good), Deploy(Operator), Wait(1), Edit(Good), Deploy(Operator)],
        // A rollback does not wait for a migration that never ends.
        &[Edit(MigrationHangs), Deploy(Operator), Wait(8), Rollback(Operator)],
        // A pipeline replaces a migration that never ends.
        &[Edit(MigrationHangs), Deploy(Deployer), Settle, Edit(Good), Deploy(Deployer), RunMigration(Deployer)],
        // Endless attempts do not keep the deployment open.
        &[Retries, Edit(MigrationFails), Deploy(Operator), Wait(4), Deploy(Deployer)],
        // A migration is replaced while a takeover restarts the database.
        &[Retries, Edit(MigrationFails), Deploy(Operator), Wait(4), Deploy(Deployer), RunMigration(Deployer)],
        // A migration that never ends overtakes an update, which has overtaken a rollback.
        &[Deploy(Deployer), Settle, Rollback(Deployer), Edit(Good), Deploy(Operator), Wait(12), Edit(MigrationHangs), Deploy(Operator)],
        // The database restarts during a migration.
        &[Edit(Good), Deploy(Operator), Wait(1), Tune, Deploy(Operator)],
    ];
    for commands in sequences {
        for variant in [commands.to_vec(), [&[ComposeRules][..], commands].concat()] {
            assert_eq!(run(&variant), Ok(()), "{variant:?}");
        }
    }
}
