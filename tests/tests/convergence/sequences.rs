//! Random sequences of commands, against the real control API and all leader loops in virtual time.
//!
//! A sequence deploys a stack with a routed service and a database, and then changes them, their
//! secret, their volume and the nodes, mostly without waiting for the last command to settle.
//! The module `rules` checks what a user and a client of the routes would see. A sequence that
//! breaks a rule is shortened, and printed with its seed.
//!
//! `SEED=n` runs one sequence. `RUN_SECONDS=n` runs new ones for that time, beginning with
//! `FIRST_SEED`.

mod cluster;
mod command;
mod operator;
mod rules;

use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use test_machine::{number_from_env, short_or_long};

use self::command::Command;
use self::operator::Operator;
use crate::convergence::random::Random;

/// The name of a rule, and how it was broken.
type Violation = (&'static str, String);
type Verdict = Result<(), Violation>;

/// Issues the commands, then repairs the cluster and checks that a good version can be deployed.
fn run(commands: &[Command]) -> Verdict {
    let result = catch_unwind(|| {
        let mut operator = Operator::start();
        commands.iter().try_for_each(|command| operator.issue(command))?;
        operator.heal()
    });
    result.unwrap_or_else(|_| Err(("no command panics", "the panic is printed above".to_owned())))
}

/// Removes ever smaller chunks of commands, as long as the rest still breaks the same rule.
fn shrink(mut commands: Vec<Command>, mut violation: Violation) -> (Vec<Command>, Violation) {
    let (broken_rule, _) = violation;
    // Single commands are tried twice, because one removal can permit another.
    for chunk_size in [8, 4, 2, 1, 1] {
        let mut end = commands.len();
        while end > 0 {
            let start = end.saturating_sub(chunk_size);
            let shorter = [&commands[..start], &commands[end..]].concat();
            if let Err((rule, problem)) = run(&shorter)
                && rule == broken_rule
            {
                commands = shorter;
                violation = (rule, problem);
            }
            end = start;
        }
    }
    (commands, violation)
}

/// The report on the sequence with this seed, if it breaks a rule.
fn check(seed: u64) -> Option<String> {
    let commands = command::sequence(&mut Random::new(seed));
    let violation = run(&commands).err()?;
    let (commands, (rule, problem)) = shrink(commands, violation);
    Some(format!("SEED={seed} breaks \"{rule}\": {problem}\n{commands:?}"))
}

#[test]
fn no_sequence_of_commands_takes_down_the_version_that_works() {
    let first_seed = number_from_env("FIRST_SEED").unwrap_or(0);
    let time_limit = number_from_env("RUN_SECONDS").map(Duration::from_secs);
    let seeds = match (number_from_env::<u64>("SEED"), time_limit) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(_)) => first_seed..u64::MAX,
        (None, None) => first_seed..first_seed + short_or_long(100, 1000),
    };
    let started = Instant::now();
    let mut sequence_count = 0;
    let mut failure_count = 0;
    for seed in seeds.take_while(|_| time_limit.is_none_or(|limit| started.elapsed() < limit)) {
        sequence_count += 1;
        if let Some(report) = check(seed) {
            eprintln!("{report}");
            failure_count += 1;
        }
    }
    eprintln!("{sequence_count} sequences");
    assert_eq!(failure_count, 0, "sequences break rules");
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
    let sequences: [&[Command]; 12] = [
        // A failing version interrupts a rollback that keeps the image.
        &[DeployAgain, Wait(500), Deploy(Web, Slow), Command::Scale(Web, 1), DeployAgain, Command::RotateSecret, Wait(8000),
            Update(Database, Slow), Wait(0), StackRollback, Wait(300), UpdateWithoutRoute(CrashesLate)],
        // A node loses its label at the moment when a rollback stops its first task.
        &[DeployAgain, ToggleConstraint, Wait(20000), Deploy(Web, Good), Wait(4000), Rollback(Web), ToggleNodeLabel(3)],
        // The user prefers a version that never worked, and deploys again at once.
        &[Deploy(Web, Crashes), Update(Web, Good), Wait(1000), Rollback(Web), Deploy(Web, Good), Rollback(Web)],
        // The first version has crashed before the next one is deployed.
        &[Deploy(Web, CrashesLate), Wait(4000), UpdateBack(Web, 1), Deploy(Web, CrashesLate), Wait(300), Rollback(Web)],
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
