//! Random sequences of commands, against the real control API and all leader loops in virtual time.
//!
//! A sequence deploys a stack with a routed service and a database, and then changes them, their
//! secret, their volume and the nodes, mostly without waiting for the last command to settle.
//! The module `rules` checks what a user and a client of the routes would see.

mod command;
mod operator;
mod rules;
mod volumes;

use test_machine::short_or_long;

use self::command::Command;
use self::operator::Operator;
use crate::convergence::search::{Search, Verdict};

/// Issues the commands, then repairs the cluster and checks that a good version can be deployed.
fn run(commands: &[Command]) -> Verdict {
    let mut operator = Operator::start();
    commands.iter().try_for_each(|command| operator.issue(command))?;
    operator.heal()
}

#[test]
fn no_sequence_of_commands_takes_down_the_version_that_works() {
    Search { generate: command::sequence, run }.assert_rules_hold(short_or_long(40, 1000));
}

/// Regressions that long random runs found. `Wait` takes milliseconds, `Settings` a parallelism,
/// and `UpdateBack` and `RollbackTo` how far to go back. The other numbers select a node.
#[test]
fn rare_sequences_of_longer_runs_keep_the_rules() {
    use command::Command::{
        Deploy, DeployAgain, Drain, Force, MoveVolume, Reboot, Remove, RenameDatabase, Rollback,
        RollbackTo, Settings, StackRollback, Steps, ToggleConstraint, ToggleNodeLabel, Update,
        UpdateBack, UpdateWithoutRoute, Wait,
    };
    use command::Kind::{Crashes, CrashesLate, Good, NeverListens, OtherPort, Slow};
    use command::Target::{Database, Web};
    use types::update::{FailureAction, UpdateOrder::StartFirst};

    #[rustfmt::skip]
    let sequences: [&[Command]; 16] = [
        // A failing database pauses a version that runs in all slots, and then restarts it.
        &[DeployAgain, Wait(500), Deploy(Web, Slow), Wait(4000), Deploy(Database, CrashesLate)],
        // A failing version interrupts a rollback that keeps the image.
        &[DeployAgain, Wait(500), Deploy(Web, Slow), Command::Scale(Web, 1), DeployAgain, Command::RotateSecret, Wait(8000),
            Update(Database, Slow), Wait(0), StackRollback, Wait(300), UpdateWithoutRoute(CrashesLate)],
        // A node loses its label at the moment when a rollback stops its first task.
        &[DeployAgain, ToggleConstraint, Wait(20000), Deploy(Web, Good), Wait(4000), Rollback(Web), ToggleNodeLabel(3)],
        // The user prefers a version that never worked, and deploys again at once.
        &[Deploy(Web, Crashes), Update(Web, Good), Wait(1000), Rollback(Web), Deploy(Web, Good), Rollback(Web)],
        // The first version has crashed before the next one is deployed.
        &[Deploy(Web, CrashesLate), Wait(4000), UpdateBack(Web, 1), Deploy(Web, CrashesLate), Wait(300), Rollback(Web)],
        // The same after scaling. A restart of the first version runs at the time of the rollback.
        &[Deploy(Web, CrashesLate), Command::Scale(Web, 1), Update(Database, Slow), Wait(300), DeployAgain, Wait(20000),
            UpdateWithoutRoute(NeverListens), Wait(4000), Deploy(Web, Crashes), Rollback(Web)],
        // The first deployment fails with that of the database, but its tasks work later.
        &[DeployAgain, Deploy(Database, Good), Rollback(Database), Wait(300), Deploy(Web, CrashesLate), Wait(20000),
            UpdateWithoutRoute(NeverListens), Wait(4000), Deploy(Web, Crashes), Rollback(Web)],
        // The same with tasks that already run.
        &[DeployAgain, Wait(500), Deploy(Database, Good), Rollback(Database), Wait(300),
            UpdateWithoutRoute(NeverListens), Deploy(Web, Crashes), Rollback(Web)],
        // During a return to the working version, a slot of that version loses its machine.
        &[DeployAgain, Wait(300), Update(Web, OtherPort), MoveVolume(3), Wait(0), UpdateBack(Web, 1), Reboot(3)],
        // A stack is recreated between two checks of the rules, so its deployment numbers repeat.
        &[DeployAgain, Wait(8000), RenameDatabase, Wait(20000), Remove(Web), Remove(Database),
            Wait(2500), DeployAgain, Deploy(Web, CrashesLate)],
        // The first version only starts during its update.
        &[DeployAgain, Wait(8000), Remove(Web), RenameDatabase, Wait(1000), Deploy(Web, OtherPort),
            Wait(2500), Deploy(Web, Good), Rollback(Web)],
        // A trial begins during a rollback with another order.
        &[Steps("100%:6s"), DeployAgain, Update(Web, Slow), Wait(2500), Force(Web), Wait(8000), Deploy(Web, Crashes),
            Settings(StartFirst, 2, FailureAction::Rollback), Wait(0), UpdateWithoutRoute(CrashesLate)],
        // The next deployment of a stack tries a failed one again.
        &[DeployAgain, Update(Web, OtherPort), Wait(8000), Deploy(Database, Crashes), Wait(20000),
            Update(Web, CrashesLate), DeployAgain, Wait(4000), StackRollback],
        // A version runs in all slots, but has not yet restarted after the update of its database.
        &[DeployAgain, Wait(8000), Deploy(Web, OtherPort), Wait(2500), Force(Database), Wait(2500),
            Update(Web, CrashesLate)],
        // A node is drained while both services are being updated.
        &[Settings(StartFirst, 2, FailureAction::Pause), DeployAgain, Wait(8000), Update(Web, Slow), Wait(2500), Drain(1),
            Update(Database, CrashesLate), Wait(8000), Update(Web, Crashes)],
        // The only trial that a version has finished belonged to a rollback.
        &[Steps("0%,100%"), DeployAgain, Update(Web, Slow), Update(Web, NeverListens), DeployAgain,
            RollbackTo(Web, 2), StackRollback, Wait(1000), Rollback(Web)],
    ];
    for commands in sequences {
        assert_eq!(run(commands), Ok(()), "{commands:?}");
    }
}
