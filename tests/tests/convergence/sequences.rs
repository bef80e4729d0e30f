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

fn run(commands: &[Command]) -> Result<(), Violation> {
    let result = catch_unwind(|| {
        let mut operator = Operator::default();
        commands.iter().try_for_each(|command| operator.issue(command))?;
        operator.heal()
    });
    result.unwrap_or_else(|_| Err(("no panic", "see above".to_owned())))
}

/// Removes ever smaller chunks of commands, as long as the rest still breaks the same rule.
fn shrink(mut commands: Vec<Command>, mut violation: Violation) -> (Vec<Command>, Violation) {
    // Single commands are tried twice, because one removal can permit another.
    for chunk_size in [8, 4, 2, 1, 1] {
        let mut end = commands.len();
        while end > 0 {
            let start = end.saturating_sub(chunk_size);
            let shorter = [&commands[..start], &commands[end..]].concat();
            if let Err((rule, problem)) = run(&shorter)
                && rule == violation.0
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
    let commands = command::sequence(&mut Random(seed));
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
    let seeds = seeds.take_while(|_| time_limit.is_none_or(|limit| started.elapsed() < limit));
    let reports: Vec<Option<String>> =
        seeds.map(|seed| check(seed).inspect(|report| eprintln!("{report}"))).collect();
    eprintln!("{} sequences", reports.len());
    assert_eq!(reports.iter().flatten().count(), 0, "sequences break rules");
}

/// `Wait` takes milliseconds, `Settings` a parallelism, and `UpdateBack` and `RollbackTo` how far
/// to go back. The other numbers select a node.
#[test]
fn rare_sequences_of_longer_runs_keep_the_rules() {
    use command::Command::{
        Deploy, DeployAgain, Drain, Force, Rollback, RollbackTo, Settings, StackRollback, Steps,
        Update, Wait,
    };
    use command::Kind::{Crashes, CrashesLate, Good, NeverListens, OtherPort, Slow};
    use command::Target::{Database, Web};
    use types::update::{FailureAction, UpdateOrder::StartFirst};

    #[rustfmt::skip]
    let sequences: [&[Command]; 11] = [
        // A node loses its label at the moment when a rollback stops its first task.
        &[DeployAgain, Command::Constraint, Wait(20000), Deploy(Web, Good), Wait(4000), Rollback(Web), Command::NodeLabel(3)],
        // The user prefers a version that never worked, and deploys again at once.
        &[Deploy(Web, Crashes), Update(Web, Good), Wait(1000), Rollback(Web), Deploy(Web, Good), Rollback(Web)],
        // The first version has crashed before the next one is deployed.
        &[Deploy(Web, CrashesLate), Wait(4000), Command::UpdateBack(Web, 1), Deploy(Web, CrashesLate), Wait(300), Rollback(Web)],
        // During a return to the working version, a slot of that version loses its machine.
        &[DeployAgain, Wait(300), Update(Web, OtherPort), Command::MoveVolume(3), Wait(0), Command::UpdateBack(Web, 1),
            Command::Reboot(3)],
        // A stack is removed and deployed twice between two checks, so its numbers repeat.
        &[DeployAgain, Wait(8000), Command::RenameDatabase, Wait(20000), Command::Remove(Web), Command::Remove(Database),
            Wait(2500), DeployAgain, Deploy(Web, CrashesLate)],
        // The first version only starts during its update.
        &[DeployAgain, Wait(8000), Command::Remove(Web), Command::RenameDatabase, Wait(1000), Deploy(Web, OtherPort),
            Wait(2500), Deploy(Web, Good), Rollback(Web)],
        // A trial begins during a rollback with another order.
        &[Steps("100%:6s"), DeployAgain, Update(Web, Slow), Wait(2500), Force(Web), Wait(8000), Deploy(Web, Crashes),
            Settings(StartFirst, 2, FailureAction::Rollback), Wait(0), Command::UpdateWithoutRoute(CrashesLate)],
        // The next deployment of a stack tries a failed one again.
        &[DeployAgain, Update(Web, OtherPort), Wait(8000), Deploy(Database, Crashes), Wait(20000),
            Update(Web, CrashesLate), DeployAgain, Wait(4000), StackRollback],
        // A version runs in all slots, but has not yet restarted after the update of its database.
        &[DeployAgain, Wait(8000), Deploy(Web, OtherPort), Wait(2500), Force(Database), Wait(2500),
            Update(Web, CrashesLate)],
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
