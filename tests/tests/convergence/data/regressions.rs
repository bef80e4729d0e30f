//! Rare sequences that longer runs have found.

use super::command::Command::{
    self, Abandon, Deploy, Drain, Edit, Fail, Move, Prune, RemoveNode, RemoveStack, RemoveVolume,
    Restore, RestoreManagers, Rollback, SaveManagers, Scale, StackRollback, ToggleStranger, Wait,
};
use super::command::Edit::{
    Backup, DestructiveVersion, RenameDatabase, RenameVolume, Share, Spread, VolumePerSlot,
};
use super::command::Fault::{CutOff, LoseDisk, PowerOff, Reboot, StopDaemon};
use super::command::NodeChoice::{Data, Node, Target};
use super::command::{BACKUP, FAILOVER};
use super::operator::Operator;

#[rustfmt::skip]
const SEQUENCES: &[&[Command]] = &[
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
    // A volume returns to the source of a move that the managers have forgotten.
    &[Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(4), RestoreManagers(Data), Move(Node(1)), RemoveStack],
    // A second replica is restored and removed, while the first one waits for its node.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(3), Fail(PowerOff, Data), Scale(2), Wait(8), Fail(LoseDisk, Node(2)), Wait(1),
        Scale(1), Wait(3)],
    // A replica is added while an update gives the first one a volume whose users are unknown.
    &[Deploy, Wait(2), SaveManagers, Edit(RenameVolume), RemoveStack, Wait(4), Prune, Deploy, Wait(2),
        RestoreManagers(Node(2)), Deploy, Scale(2), Wait(8)],
    // The source of a move is removed while no service mounts the volume.
    &[SaveManagers, Deploy, Wait(1), RestoreManagers(Node(4)), Move(Node(2)), Wait(1), RemoveNode(Data)],
    // The same, and the managers have forgotten the move.
    &[Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(3), RestoreManagers(Node(4)), RemoveStack, RemoveNode(Data)],
    // A lost volume is given up during its restore.
    &[Edit(Backup(BACKUP)), Deploy, Wait(2), RemoveNode(Data), Restore(Some(Node(3))), Abandon],
    // A second replica creates the only unlocked copy after a move that the managers have forgotten.
    &[Deploy, Wait(2), SaveManagers, Move(Node(2)), Wait(3), Fail(PowerOff, Node(2)), Wait(1), RestoreManagers(Data),
        Scale(2), Wait(8)],
    // A move has locked the result of a failover, and the backup lacks both, so the restore must warn.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, Move(Node(2)), Wait(4), Wait(1), Fail(CutOff, Data),
        Wait(150), Wait(3), Move(Node(3)), Wait(2), RestoreManagers(Node(4))],
    // The result of a forgotten restore is no new import: not for another service,
    &[Edit(Backup(BACKUP)), Deploy, Wait(2), SaveManagers, Restore(Some(Node(4))), Wait(4), RestoreManagers(Data),
        Edit(Share), Restore(Some(Node(2)))],
    // not for a slot whose own node is drained,
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, Move(Node(4)), Wait(4), Restore(None), Wait(4),
        RestoreManagers(Data), Prune, Wait(4), Scale(0), Wait(8), Drain(Node(1)), Scale(2), Wait(8)],
    // and not for a renamed database whose volume is moving.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, Edit(RenameDatabase), Restore(Some(Node(2))), Wait(8),
        RestoreManagers(Node(1)), Restore(None), Wait(4), Move(Node(4))],
    // A slot has used two copies, of which another service keeps the earlier one.
    &[Edit(Share), Deploy, Wait(2), RemoveStack, Wait(2), Prune, Deploy, Scale(2), Wait(1), Rollback, Wait(3), Scale(0),
        Wait(1), Wait(2)],
    // A spare copy moves while that of the slot is missing.
    &[Deploy, Wait(2), Scale(2), Wait(8), Drain(Data), Fail(LoseDisk, Node(1)), Scale(0), Wait(2), Edit(RenameVolume),
        Deploy, Wait(3), Edit(RenameVolume), Move(Node(4))],
    // A removed replica keeps running on an absent node during a restore.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, Move(Node(2)), Wait(4), Restore(None), Wait(4),
        RestoreManagers(Node(2)), Scale(2), Wait(0), Fail(StopDaemon, Data), Scale(1), Wait(3), Restore(Some(Node(1)))],
    // The backup knows the valid copy as a spare one, and lacks a second copy.
    &[Deploy, Scale(2), Wait(8), RemoveStack, RemoveNode(Node(1)), Deploy, SaveManagers, Wait(4), Scale(2), Wait(0),
        RestoreManagers(Node(2))],
    // A rollback brings the failover back, although another service now shares the volume.
    &[Edit(Backup(FAILOVER)), Deploy, Edit(Share), Edit(Backup(BACKUP)), Deploy, Rollback, Wait(8), Fail(StopDaemon, Data),
        Wait(150), Wait(4)],
    // The database and its volume are renamed, while a service outside of the stack mounts the volume.
    &[Deploy, Wait(2), Edit(RenameDatabase), ToggleStranger, Edit(RenameVolume)],
    // A database is renamed after the failover and the removal of its second replica.
    &[Edit(Backup(FAILOVER)), SaveManagers, RestoreManagers(Data), Deploy, Scale(2), Wait(4), Fail(LoseDisk, Node(2)),
        Wait(2), Rollback, Wait(4), Edit(RenameDatabase)],
    // The copy of the first replica moves without tasks, beside a spare one.
    &[Deploy, Wait(2), Scale(2), Wait(4), Scale(1), Wait(4), RemoveStack, Wait(4), Move(Node(3)), Wait(8),
        Edit(RenameDatabase)],
    // A restore outlasts the tasks of the first replica.
    &[Edit(Backup(BACKUP)), Deploy, Wait(2), SaveManagers, Restore(Some(Node(2))), Wait(3), RestoreManagers(Data), Scale(2),
        Wait(1), Scale(0), Wait(0), Restore(None)],
    // Only the second replica has data when both return, so scaling down must name its copy.
    &[Deploy, Wait(2), Edit(Share), Deploy, RemoveNode(Node(1)), Scale(2), Wait(0), Abandon, Scale(1), Wait(0), Scale(0),
        Wait(8), Scale(2)],
    // A replica is added before the first one has followed a move that the managers have forgotten.
    &[Edit(Backup(BACKUP)), Edit(Share), Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(2), Edit(RenameVolume), Deploy,
        Wait(2), RestoreManagers(Data), Scale(2), Wait(8), Scale(1), Wait(8), Restore(Some(Node(2))), Wait(3)],
    // A prune has removed the trace of a forgotten move, and a failover outlasts the name of its service.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(8), Prune, Edit(RenameDatabase), Scale(3),
        RestoreManagers(Node(3))],
    // A further replica would create an empty copy where the backup of the managers has a pruned one.
    &[Edit(Backup(BACKUP)), Deploy, Wait(2), SaveManagers, RemoveStack, Wait(8), Prune, Deploy, Restore(Some(Node(4))),
        Wait(4), RestoreManagers(Node(4)), Scale(3), Wait(1)],
    // A second replica creates the volume again on the source of a move whose target is absent.
    &[Deploy, Wait(2), Edit(RenameDatabase), Deploy, Move(Node(2)), Wait(3), Fail(CutOff, Node(2)), Scale(2), Wait(8),
        Scale(1), Wait(2)],
    // A database gets another name during its restore, and then fails over.
    &[Edit(Backup(FAILOVER)), Deploy, Wait(2), Edit(RenameDatabase), Deploy, Move(Node(4)), Wait(8), Restore(Some(Node(3))),
        StackRollback, Wait(8), Fail(StopDaemon, Data), Wait(150), Wait(3)],
    // The replicas have swapped their nodes since the backup of the managers, so the restore must warn.
    &[Deploy, Scale(2), Wait(4), SaveManagers, Scale(0), Wait(2), RemoveVolume(Node(1)), Wait(8), Scale(1), Wait(4), Scale(2),
        Wait(2), RestoreManagers(Node(1))],
    // A database is scaled to 0 and back while a forgotten move has locked both copies.
    &[Deploy, Wait(2), SaveManagers, Move(Node(3)), Wait(3), RestoreManagers(Target), Fail(StopDaemon, Data), Abandon,
        Scale(0)],
];

#[test]
fn rare_sequences_of_longer_runs_keep_the_data() {
    for commands in SEQUENCES {
        for start in [&[][..], &[Command::AcceptRisks], &[Command::AcceptRisks, Edit(Spread)]] {
            let all = [start, *commands].concat();
            assert_eq!(super::run(&all), Ok(()), "{all:?}");
        }
    }
}

#[test]
fn each_way_back_returns_the_confirmed_rows() {
    use Command::{DataRollback, RestoreVolume};

    #[rustfmt::skip]
    let sequences: [(&[Command], &[Command]); 5] = [
        (&[Edit(DestructiveVersion), Deploy, Wait(30)], &[DataRollback, Wait(8)]),
        (&[Edit(DestructiveVersion), Deploy, Wait(30), StackRollback, Wait(30)], &[DataRollback, Wait(8)]),
        (&[Scale(0), Wait(4), RemoveVolume(Data)], &[RestoreVolume]),
        (&[RemoveStack, Wait(4), Prune], &[RestoreVolume]),
        (&[RemoveStack, Wait(4), Prune], &[RestoreVolume, Drain(Data), Deploy, Wait(4)]),
    ];
    for (harm, way_back) in sequences {
        let mut operator = Operator::start();
        for command in [Deploy, Wait(30)].iter().chain(harm) {
            operator.issue(*command).unwrap();
        }
        let row = *operator.site.ledger.trashed.first().expect("a row has left its volume");
        way_back.iter().try_for_each(|command| operator.issue(*command)).unwrap();
        assert!(!operator.site.ledger.trashed.contains(&row), "{harm:?}");
        assert_eq!(operator.heal(), Ok(()), "{harm:?}");
        assert_eq!(operator.site.ledger.excuses, [].into(), "{harm:?}");
    }
}
