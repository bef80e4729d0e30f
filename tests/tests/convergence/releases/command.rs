//! The commands of a sequence, and their random generation. Each is valid in any state, so that a
//! failing sequence can be shortened by removing any commands.

use crate::convergence::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum User {
    Operator,
    Deployer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Good,
    MigrationFails,
    MigrationHangs,
    /// The migration succeeds, but the web server does not start.
    WebCrashes,
    /// The web server passes its early health check, and crashes before the first regular one.
    WebCrashesLate,
    /// The first version again, whose migration refuses any later schema.
    Reverted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// Wherever it stands, the stack has Compose's rules from its creation on.
    ComposeRules,
    /// Wherever it stands, a failed migration is restarted without a limit.
    Retries,
    /// Puts another version into the files.
    Edit(Release),
    /// Changes all services in the files, including the database.
    NewPassword,
    /// Changes only the database in the files.
    Tune,
    Deploy(User),
    /// Replaces a running migration, as a warning advises if it hangs.
    RunMigration(User),
    Rollback(User),
    /// Unlike `Rollback`, its repetition can return to the later version.
    StackRollback(User),
    /// Scales the web server by hand.
    Scale(u64),
    /// Until `Unlock`, each migration fails, also one that hangs.
    Lock,
    Unlock,
    Reboot(u128),
    /// A machine is off for so long that its node is down.
    Outage(u128),
    ChangeLeader,
    /// Lets seconds pass. Between other commands, the leader loops do not run.
    Wait(u64),
    /// Waits longer than any deployment takes, and checks the result of the last one.
    Settle,
}

pub(super) const OPENING: [Command; 2] = [Command::Deploy(User::Operator), Command::Settle];

/// Ends the migrations that hang, and releases a good version.
pub(super) const ENDING: [Command; 7] = [
    Command::Settle,
    Command::Lock,
    Command::Settle,
    Command::Unlock,
    Command::Edit(Release::Good),
    Command::Deploy(User::Operator),
    Command::Settle,
];

/// Generates a sequence. A choice that is listed repeatedly is more likely.
pub(super) fn sequence(random: &mut Random) -> Vec<Command> {
    use Command::{Settle, Wait};
    let mut commands = Vec::from_iter(random.one_in(3).then_some(Command::ComposeRules));
    commands.extend(random.one_in(3).then_some(Command::Retries));
    for _ in 0..2 + random.roll(7) {
        commands.extend(episode(random));
        if !random.one_in(6) {
            commands.push(random.one_of([
                Wait(0),
                Wait(1),
                Wait(2),
                Wait(4),
                Wait(8),
                Settle,
                Settle,
            ]));
        }
    }
    commands
}

fn episode(random: &mut Random) -> Vec<Command> {
    use Command::{Deploy, Edit};
    use Release::{Good, MigrationFails, MigrationHangs, Reverted, WebCrashes};
    let user = random.one_of([User::Operator, User::Deployer]);
    let release =
        random.one_of([Good, Good, Good, MigrationFails, MigrationHangs, WebCrashes, Reverted]);
    match random.roll(19) {
        0..=4 => vec![Edit(release), Deploy(user)],
        5 => vec![Command::NewPassword, Deploy(user)],
        6 => vec![Command::NewPassword, Edit(release), Deploy(user)],
        7 => vec![Command::Lock, Edit(Good), Deploy(user), Command::Wait(8), Command::Unlock],
        8 | 9 => vec![Deploy(user)],
        10 | 11 => vec![Command::Rollback(user)],
        12 => vec![Command::StackRollback(user)],
        13 => vec![Command::Scale(1 + random.roll(4))],
        14 => vec![Command::Reboot(random.one_of([1, 2, 3]))],
        15 => vec![Command::Tune, Deploy(user)],
        16 => vec![Command::RunMigration(user)],
        17 => vec![Command::Outage(random.one_of([1, 2, 3]))],
        _ => vec![Command::ChangeLeader],
    }
}
