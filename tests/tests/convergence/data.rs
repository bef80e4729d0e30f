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

/// Regressions that random runs found.
#[test]
fn rare_sequences_of_longer_runs_keep_the_data() {
    use command::Command::{
        Deploy, Drain, Edit, Fail, Move, RemoveNode, RemoveStack, Restore, RestoreManagers,
        SaveManagers, Scale, Wait,
    };
    use command::Edit::{Backup, RenameDatabase, RenameVolume, Share, VolumePerSlot};
    use command::Fault::{LoseDisk, PowerOff, Reboot, StopDaemon};
    use command::NodeChoice::{Data, Node};
    use command::{BACKUP, FAILOVER};

    #[rustfmt::skip]
    let sequences: [&[Command]; 16] = [
        // The node with a volume that the backup lacks connects last.
        &[Deploy, SaveManagers, Wait(4), RestoreManagers(Data)],
        // A service is created again while a task that the backup lacks is stopping.
        &[SaveManagers, Deploy, Wait(0), RestoreManagers(Data)],
        // The only remaining copy is that of a second replica.
        &[Deploy, Wait(2), SaveManagers, Scale(2), Wait(3), RestoreManagers(Data), Fail(LoseDisk, Data)],
        // The same, and the service has no earlier task.
        &[Deploy, Wait(2), SaveManagers, Scale(2), Wait(4), Fail(LoseDisk, Data), RestoreManagers(Data), RemoveStack],
        // The managers forget a move that has fenced both copies, and then the last task.
        &[Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(2), RestoreManagers(Data), RemoveStack, Wait(8),
            Drain(Data), Deploy, Wait(2)],
        // One deployment scales down and renames the volume, while the first replica waits.
        &[Deploy, Wait(2), Scale(2), Fail(PowerOff, Data), Wait(2), Edit(RenameVolume), Deploy],
        // A volume is renamed while its task waits for the user to select one of two copies.
        &[Edit(Backup(FAILOVER)), Deploy, Scale(2), Wait(2), Scale(1), Wait(1), Restore(None), RemoveStack, Wait(4),
            Deploy, Edit(RenameVolume)],
        // Another service mounts the new volume of one of several replicas.
        &[Edit(Share), Edit(VolumePerSlot), Deploy, Scale(2), Wait(4)],
        // A second restore begins while the node that the first one has replaced is still down.
        &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, RemoveNode(Data), RestoreManagers(Data),
            Restore(Some(Node(3))), Wait(8), Restore(None)],
        // The failover of a second replica ends after that replica was removed.
        &[Edit(Backup(FAILOVER)), Deploy, Scale(2), Wait(8), Fail(LoseDisk, Node(2)), Wait(0)],
        // A service is created again during its failover.
        &[Edit(Backup(FAILOVER)), Deploy, Wait(2), Fail(LoseDisk, Data), Wait(0), RemoveStack, Deploy],
        // A replica that is added during a paused update gets the previous volume.
        &[Deploy, RemoveNode(Node(1)), Wait(1), Move(Node(4)), Wait(8), Edit(RenameVolume), Deploy, Wait(0),
            Fail(LoseDisk, Node(2)), Scale(2)],
        // The database is renamed while another service has its own copy of their volume.
        &[Edit(Share), Deploy, Scale(2), Wait(8), Scale(1), Wait(1), Edit(RenameDatabase)],
        // The copy of a slot without tasks is missing, and another service has its own.
        &[Edit(Share), Deploy, Scale(3), Wait(1), Deploy, Wait(4), Scale(0), Fail(LoseDisk, Data), Wait(3)],
        // Both the backup and the source of a move have missed its switch, so the restore must warn.
        &[Deploy, Wait(2), Move(Node(4)), Fail(Reboot, Data), SaveManagers, Wait(2), Fail(StopDaemon, Data), Wait(150),
            RestoreManagers(Data)],
        // A renamed database is restored after a move that the managers have forgotten.
        &[Edit(Backup(BACKUP)), Deploy, Wait(2), SaveManagers, Edit(RenameDatabase), Deploy, Wait(4), Move(Node(2)),
            Wait(4), RestoreManagers(Data), Wait(8), Deploy, Restore(None)],
    ];
    for commands in sequences {
        assert_eq!(run(commands), Ok(()), "{commands:?}");
    }
}
