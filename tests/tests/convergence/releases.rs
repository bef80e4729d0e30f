//! Random releases of an application with a database, a migration, a web server and a worker,
//! against the real control API and all leader loops in virtual time.
//!
//! The `team` issues each `command`, as an operator or as a deployer, and checks where its releases
//! and rollbacks end. The `database` watches the containers, and lets migrations fail as real ones
//! would. Neither reads how the managers record the progress of a deployment. Only `waiting` does,
//! to compare the result of each command with the history.

mod command;
mod database;
mod files;
mod team;
mod waiting;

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

#[test]
fn longer_watch_catches_a_late_crash_and_delays_only_the_command() {
    use command::Command::{Deploy, Edit, NewPassword, Settle, Wait};
    use command::Release::{Good, WebCrashes, WebCrashesLate};
    use types::deployment::verdict::{Cause, Verdict as Judged};

    let deploy = Deploy(command::User::Operator);
    let mut team = Team::start(Files::new(Rules::Compose, RestartCondition::None));
    // Each row has the version that the web server then runs, and the result of the last command.
    for (commands, version, result) in [
        (&[deploy, Wait(20)][..], 1, Some(Judged::Succeeded)),
        // The database and the web server are watched for 30 s, although their checks are hourly.
        (&[NewPassword, Edit(Good), deploy, Wait(20)], 2, None),
        (&[Wait(10)], 2, None),
        (&[Wait(20)], 2, Some(Judged::Succeeded)),
        (&[Edit(WebCrashesLate), deploy, Wait(15)], 3, None),
        (&[Settle], 2, Some(Judged::Failed(Cause::RolledBack))),
        // A version that is replaced during its watch is no target of a rollback.
        (&[Edit(WebCrashesLate), deploy, Wait(15)], 4, None),
        (&[Edit(WebCrashes), deploy, Settle], 2, Some(Judged::Failed(Cause::RolledBack))),
    ] {
        assert_eq!(commands.iter().try_for_each(|command| team.issue(*command)), Ok(()));
        let found = (team.versions_of_web(), team.last_result());
        assert_eq!(found, (vec![version; 2], result), "{commands:?}{}", team.summary());
    }
}
