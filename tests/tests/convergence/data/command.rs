//! The commands of a sequence, and their random generation. Each is valid in any state, or is
//! refused, so that a failing sequence can be shortened by removing any commands.

use crate::convergence::random::Random;

/// Selects a node at the time of a command.
#[derive(Clone, Copy, Debug)]
pub(super) enum NodeChoice {
    /// The node on which the last row was confirmed.
    Data,
    /// The target of the last move or restore.
    Target,
    Node(u128),
}

/// A change of the compose file. The switches among them are undone by their repetition.
#[derive(Clone, Copy, Debug)]
pub(super) enum Edit {
    Version,
    /// A version whose migration destroys a row when it starts.
    DestructiveVersion,
    RenameVolume,
    RenameDatabase,
    /// Puts the slot into the name of the volume.
    VolumePerSlot,
    /// Gives further replicas copies on other nodes.
    Spread,
    /// Adds a service that shares the volume of the database.
    Share,
    StartFirst,
    /// Sets the label `swarm.backup`.
    Backup(&'static str),
}

/// An event that no user has asked for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The node is down for the managers, but its containers run.
    CutOff,
    /// Its machine still responds, and its containers run.
    StopDaemon,
    RestartDaemon,
    PowerOff,
    Reboot,
    /// The machine reboots without its volumes.
    LoseDisk,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Edit(Edit),
    /// Deploys the compose file, which has one replica of each service.
    Deploy,
    RemoveStack,
    StackRollback,
    /// `rollback --data`
    DataRollback,
    /// This command and the next two change the database.
    Rollback,
    Force,
    Scale(u64),
    /// Creates or removes a service outside of the stack that writes to the same volume.
    ToggleStranger,
    /// `volume prune --all` on every node, also on those without contact to the managers.
    Prune,
    RemoveVolume(NodeChoice),
    /// Brings the volume back from the trash.
    RestoreVolume,
    Move(NodeChoice),
    CancelMove,
    RunBackup,
    /// Restores the database from its backup. If asked, the user first switches its node off.
    Restore(Option<NodeChoice>),
    Drain(NodeChoice),
    /// Destroys a machine, and removes its node.
    RemoveNode(NodeChoice),
    /// Gives up each volume that the managers call lost or missing.
    Abandon,
    Fail(Fault, NodeChoice),
    /// Connects and activates all nodes whose machines exist.
    NodesUp,
    /// Here and in `RestoreManagers`, the choice is the node that connects last.
    ChangeLeader(NodeChoice),
    /// From now on, the user accepts each risk by its name. Until then, the managers refuse them.
    AcceptRisks,
    SaveManagers,
    RestoreManagers(NodeChoice),
    /// Lets seconds pass. Between most other commands, the leader loops do not run.
    Wait(u64),
}

pub(super) const BACKUP: &str = "every=1m";
pub(super) const FAILOVER: &str = "every=1m,failover=2m";
/// The seconds after the loss of a node at which a failover begins.
const FAILOVER_SECS: u64 = 150;

/// Generates a sequence. In this file, a choice that is listed repeatedly is more likely.
pub(super) fn sequence(random: &mut Random) -> Vec<Command> {
    let backup = random.one_of(["", "", BACKUP, FAILOVER]);
    let mut commands = vec![Command::Edit(Edit::Backup(backup))];
    // The managers refuse to share a volume that fails over.
    commands.extend((backup != FAILOVER && random.one_in(3)).then_some(Command::Edit(Edit::Share)));
    commands.extend(random.one_in(6).then_some(Command::Edit(Edit::VolumePerSlot)));
    commands.extend([Command::Deploy, Command::Wait(2), Command::SaveManagers]);
    for _ in 0..3 + random.roll(7) {
        commands.extend(episode(random));
        if !random.one_in(6) {
            commands.push(wait(random));
        }
    }
    if random.one_in(3) {
        commands.insert(0, Command::AcceptRisks);
        if random.one_in(2) {
            commands.insert(0, Command::Edit(Edit::Spread));
        }
    }
    // Without earlier tasks, the managers know least about a volume. The last deployment follows.
    if random.one_in(3) {
        commands.extend([Command::RemoveStack, Command::Wait(4)]);
    }
    commands
}

fn wait(random: &mut Random) -> Command {
    Command::Wait(random.one_of([0, 1, 2, 3, 4, 8, 8]))
}

fn node(random: &mut Random) -> NodeChoice {
    NodeChoice::Node(random.one_of([1, 2, 3, 4]))
}

fn choice(random: &mut Random) -> NodeChoice {
    let any = node(random);
    random.one_of([NodeChoice::Data, NodeChoice::Data, NodeChoice::Data, NodeChoice::Target, any])
}

/// A few commands that belong together. Chance alone would rarely interrupt a procedure.
fn episode(random: &mut Random) -> Vec<Command> {
    use Command::{Deploy, Fail, Move, RemoveStack, Restore, Scale, Wait};
    let pause = wait(random);
    match random.roll(20) {
        0..=2 => {
            vec![Move(node(random)), Wait(random.one_of([0, 1, 2, 2, 3, 3, 4])), incident(random)]
        }
        3 => vec![Restore(random.one_in(2).then(|| node(random))), pause, incident(random)],
        4 => {
            let fault = random.one_of([Fault::CutOff, Fault::StopDaemon, Fault::PowerOff]);
            vec![Fail(fault, NodeChoice::Data), Wait(FAILOVER_SECS), pause, incident(random)]
        }
        5..=8 => {
            let (begin, end) =
                random.one_of([(Scale(0), Scale(1)), (Scale(2), Scale(1)), (RemoveStack, Deploy)]);
            vec![begin, pause, incident(random), wait(random), end]
        }
        9..=11 => vec![Command::Edit(edit(random)), Deploy],
        16 | 17 => {
            let back = random.one_of([
                Command::DataRollback,
                Command::DataRollback,
                Command::StackRollback,
            ]);
            let mut commands = vec![Command::Edit(Edit::DestructiveVersion), Deploy, Wait(8)];
            commands.extend(random.one_in(2).then(|| incident(random)));
            commands.extend([pause, back]);
            // The data can also follow the program later.
            commands.extend(random.one_in(4).then_some(Command::DataRollback));
            commands
        }
        18 | 19 => {
            let (begin, end) = random.one_of([(Scale(0), Scale(1)), (RemoveStack, Deploy)]);
            let removal = random.one_of([Command::Prune, Command::RemoveVolume(NodeChoice::Data)]);
            let mut commands = vec![begin, Wait(4), removal, pause];
            commands.extend(random.one_in(2).then(|| incident(random)));
            commands.extend([Command::RestoreVolume, end]);
            commands
        }
        _ => vec![incident(random)],
    }
}

fn edit(random: &mut Random) -> Edit {
    use Edit::{Backup, RenameDatabase, RenameVolume, Share, StartFirst, Version, VolumePerSlot};
    let backup = Backup(random.one_of(["", BACKUP, FAILOVER]));
    random.one_of([
        Version,
        RenameVolume,
        RenameVolume,
        RenameDatabase,
        VolumePerSlot,
        Share,
        Share,
        StartFirst,
        backup,
    ])
}

fn incident(random: &mut Random) -> Command {
    use Fault::{CutOff, LoseDisk, PowerOff, Reboot, RestartDaemon, StopDaemon};
    let choice = choice(random);
    match random.roll(36) {
        0..=7 => {
            let faults = [CutOff, StopDaemon, RestartDaemon, PowerOff, Reboot, LoseDisk, LoseDisk];
            Command::Fail(random.one_of(faults), choice)
        }
        8..=11 => Command::Prune,
        12..=15 => Command::RestoreManagers(choice),
        16..=19 => Command::NodesUp,
        20 | 21 => Command::Drain(choice),
        22 | 23 => Command::Scale(random.roll(4)),
        24 | 25 => Command::SaveManagers,
        26 => Command::RemoveNode(choice),
        27 => Command::Abandon,
        28 => Command::Restore(None),
        29 => Command::Move(node(random)),
        30 => Command::ChangeLeader(choice),
        31 => Command::Force,
        32 => Command::Rollback,
        33 => Command::StackRollback,
        34 => random.one_of([Command::CancelMove, Command::RunBackup]),
        _ => random.one_of([Command::ToggleStranger, Command::RemoveVolume(choice)]),
    }
}
