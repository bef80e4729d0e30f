//! The commands of a sequence, and their random generation. Each is valid in any state, or is
//! refused, so that a failing sequence can be shortened by removing any commands.

use types::update::{FailureAction, UpdateOrder};

use crate::convergence::random::Random;

/// The service of the stack to which a command applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Web,
    Database,
}

/// The behavior of the containers of a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Good,
    /// It takes two seconds to start and to stop.
    Slow,
    /// It works, but listens on another port, to which its route changes.
    OtherPort,
    Crashes,
    /// It fails after three seconds.
    CrashesLate,
    /// It leaves requests unanswered.
    Hangs,
    NeverListens,
}

type NodeNumber = u128;

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    /// Sets order, parallelism and failure action of updates and rollbacks of the web service.
    Settings(UpdateOrder, u64, FailureAction),
    /// Sets the canary steps of the web service, such as `10%:3s,50%`. Empty disables them.
    Steps(&'static str),
    /// Makes the web service global. It only has an effect before the first deployment.
    Global,
    Update(Target, Kind),
    /// An update to the version that the service had this many versions ago.
    UpdateBack(Target, usize),
    /// A forced update, which replaces all tasks.
    Force(Target),
    /// An update with an unchanged spec.
    Repeat(Target),
    Scale(Target, u64),
    /// Changes a label of the web service, which affects no task.
    ChangeLabel,
    /// Adds or removes the constraint that requires the node label `zone`.
    ToggleConstraint,
    /// Sets a load of this many CPUs and enables autoscaling; 0 disables it.
    Autoscale(u64),
    Rebalance,
    /// Adds or removes the second of the web service's two routes.
    ToggleRoute,
    /// Removes the second route together with a new version.
    UpdateWithoutRoute(Kind),
    /// Creates or removes another service with the host of the second route.
    ToggleRival,
    RotateSecret,
    Rollback(Target),
    /// A rollback by this many deployments.
    RollbackTo(Target, u64),
    /// Ends the present step of the web service's trial.
    Promote,
    PromoteAllSteps,
    Remove(Target),
    /// Changes the version in the compose files of the stack, and deploys them.
    Deploy(Target, Kind),
    /// Deploys the compose files unchanged.
    DeployAgain,
    /// Deploys the stack with the other of two names for the database service.
    RenameDatabase,
    StackRollback,
    StackPromote,
    /// Moves the database's volume to a node.
    MoveVolume(NodeNumber),
    NodeDown(NodeNumber),
    /// Makes all nodes ready and active.
    NodesUp,
    Drain(NodeNumber),
    /// Adds or removes the label `zone` of a node.
    ToggleNodeLabel(NodeNumber),
    Reboot(NodeNumber),
    ChangeLeader,
    /// Lets milliseconds pass. Between other commands, the leader loops do not run.
    Wait(u64),
}

/// Generates a sequence. In this file, a choice that is listed repeatedly is more likely.
pub(super) fn sequence(random: &mut Random) -> Vec<Command> {
    let mut commands = vec![settings(random)];
    if random.one_in(2) {
        commands.push(steps(random));
    }
    commands.extend(random.one_in(12).then_some(Command::Global));
    // This is the first deployment of the stack.
    commands.extend([Command::DeployAgain, Command::Wait(random.one_of([500, 8000, 8000, 8000]))]);
    let command_count = 4 + random.roll(12); // From 4 to 15.
    for _ in 0..command_count {
        let command = random_command(random);
        commands.push(command);
        // Chance alone would rarely interrupt a deployment, so half of the updates are interrupted,
        // and some of those are rolled back.
        if let Command::Update(target, _) | Command::Deploy(target, _) = command
            && random.one_in(2)
        {
            commands.push(Command::Wait(random.one_of([0, 300, 1000, 4000])));
            commands.push(interruption(random, target));
            commands.extend(random.one_in(4).then_some(Command::Rollback(target)));
        }
        if !random.one_in(6) {
            commands.push(Command::Wait(random.one_of([0, 300, 1000, 2500, 4000, 8000, 20_000])));
        }
    }
    commands
}

fn settings(random: &mut Random) -> Command {
    use FailureAction::{Continue, Pause, Rollback};
    Command::Settings(
        random.one_of([UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
        random.one_of([1, 1, 1, 2]),
        random.one_of([Pause, Pause, Pause, Rollback, Rollback, Rollback, Continue]),
    )
}

fn steps(random: &mut Random) -> Command {
    Command::Steps(random.one_of(["50%", "0%,100%", "0%,100%", "10%:3s,50%:3s", "100%:6s", ""]))
}

fn kind(random: &mut Random) -> Kind {
    use Kind::{Crashes, CrashesLate, Good, Hangs, NeverListens, OtherPort, Slow};
    let working = [Good, Good, Slow, Slow, OtherPort];
    let faulty = [Crashes, Crashes, CrashesLate, CrashesLate, Hangs, NeverListens];
    random.pick(&[&working[..], &faulty[..]].concat()).expect("the list is not empty")
}

/// A command that brings no new version.
fn interruption(random: &mut Random, target: Target) -> Command {
    let scale = Command::Scale(target, random.one_of([1, 2, 4]));
    random.one_of([scale, scale, Command::RotateSecret, Command::ToggleRoute, Command::DeployAgain])
}

fn random_command(random: &mut Random) -> Command {
    let target = random.one_of([Target::Web, Target::Web, Target::Web, Target::Database]);
    let node = random.one_of([1, 2, 3]);
    match random.roll(58) {
        0..=9 => Command::Update(target, kind(random)),
        10..=14 => Command::Deploy(target, kind(random)),
        15..=18 => Command::Scale(target, random.one_of([0, 1, 2, 3, 3, 4, 5])),
        19..=23 => Command::Rollback(target),
        24..=27 => Command::Promote,
        28..=30 => Command::RotateSecret,
        31..=33 => Command::DeployAgain,
        34 | 35 => Command::ToggleRoute,
        36 | 37 => Command::StackRollback,
        38 => random.one_of([Command::ChangeLabel, Command::ToggleRival, Command::Rebalance]),
        39 => settings(random),
        40 => steps(random),
        41 => Command::UpdateBack(target, random.one_of([1, 1, 2])),
        42 => Command::Force(target),
        43 => Command::Repeat(target),
        44 => Command::ToggleConstraint,
        45 => Command::Autoscale(random.roll(5)),
        46 => Command::UpdateWithoutRoute(kind(random)),
        47 => Command::RollbackTo(target, random.one_of([1, 2, 3])),
        48 => random.one_of([Command::PromoteAllSteps, Command::StackPromote]),
        49 => random.one_of([Command::RenameDatabase, Command::Remove(target)]),
        50 => Command::MoveVolume(node),
        51 => Command::NodeDown(node),
        52 => Command::NodesUp,
        53 => Command::Drain(node),
        54 => Command::ToggleNodeLabel(node),
        55 => Command::Reboot(node),
        56 => Command::ToggleRival,
        _ => Command::ChangeLeader,
    }
}
