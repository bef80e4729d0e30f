//! Moves of volumes from a source node (`from`) to a target (`to`). The leader sends both a
//! [`MoveOrder`], and advances the stored [`VolumeMove`], which alone says which copy is valid, by
//! their [`MoveReport`]s: `Copying` until the target has `CaughtUp`, `Stopping` until it has
//! `Verified` its copy, and then `Switched`. A failure before that leads to `Canceled`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::backup::{Repository, Restore, RestoreKind};
use crate::deployment::ReturnOrder;
use crate::{NodeId, TaskId, Timestamp};

/// Volumes that move together, because tasks need them on the same node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeMove {
    /// A random number that identifies the move in each [`MoveOrder`] and [`MoveReport`].
    pub id: u64,
    pub volumes: BTreeSet<String>,
    pub from: NodeId,
    pub to: NodeId,
    pub phase: MovePhase,
    /// The nodes that have not yet confirmed the final phase.
    pub pending: BTreeSet<NodeId>,
    /// The tasks that had the volumes on the source. Their successors follow the volumes.
    pub tasks: BTreeSet<TaskId>,
    /// The reason why the move was canceled; empty otherwise.
    pub error: String,
    /// Time of the last change.
    pub changed_at: Timestamp,
    /// Set if the target takes the data from a backup or a trash. It can then be the source itself.
    pub restore: Option<Restore>,
}

/// The phases of a move. It ends with one of the last two, and never returns to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovePhase {
    /// The target copies the files while tasks use them.
    Copying,
    /// The tasks stop, the source locks the volumes, and the target copies the rest.
    Stopping,
    /// The copy on the target is the valid one. The source renames its copy, and keeps it.
    Switched,
    /// The copy on the source stays the valid one. The target removes its copy.
    Canceled,
}

impl MovePhase {
    /// Whether the phase is final, which decides which copy is valid.
    #[must_use]
    pub fn is_decided(self) -> bool {
        matches!(self, Self::Switched | Self::Canceled)
    }
}

impl VolumeMove {
    /// The node with the valid copy.
    #[must_use]
    pub fn holder(&self) -> NodeId {
        if self.phase == MovePhase::Switched { self.to } else { self.from }
    }

    /// Set if it is a part of a return of a stack's data.
    #[must_use]
    pub fn return_order(&self) -> Option<&ReturnOrder> {
        self.restore.as_ref()?.stack_return.as_ref()
    }

    /// The node that sends the files. `None` if they come from a snapshot.
    #[must_use]
    pub fn sender(&self) -> Option<NodeId> {
        self.restore.as_ref().map_or(Some(self.from), Restore::trash_node)
    }

    /// The absolute paths that a restore replaces on the target.
    pub fn replaced_paths(&self) -> impl Iterator<Item = &String> {
        let replacing = self.restore.iter().filter(|restore| restore.kind != RestoreKind::Copy);
        replacing.flat_map(|restore| &restore.paths)
    }

    /// Whether a task must stop, because its volumes leave its node.
    #[must_use]
    pub fn evicts(&self, task: TaskId) -> bool {
        matches!(self.phase, MovePhase::Stopping | MovePhase::Switched)
            && self.tasks.contains(&task)
    }
}

/// A move as its two nodes receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveOrder {
    pub id: u64,
    pub volumes: BTreeSet<String>,
    pub from: NodeId,
    pub to: NodeId,
    pub phase: MovePhase,
    /// Address of the [sender](Self::sender); `None` if the managers know none.
    pub addr: Option<IpAddr>,
    pub restore: Option<Restore>,
    /// Only set for the target of a restore.
    pub repository: Option<Repository>,
    /// Only set for the target of a restore with a replay.
    pub database: Option<crate::backup::Database>,
    /// Whether the receiver has yet to save the end of the log.
    pub awaits_log: bool,
}

impl MoveOrder {
    /// See [`VolumeMove::sender`].
    #[must_use]
    pub fn sender(&self) -> Option<NodeId> {
        self.restore.as_ref().map_or(Some(self.from), Restore::trash_node)
    }
}

/// The progress of a node in a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveReport {
    pub id: u64,
    pub step: MoveStep,
    /// Bytes that the target has received.
    pub copied_bytes: u64,
    /// Size of the volumes at the start.
    pub total_bytes: u64,
    /// The reason for the step `Failed`; empty otherwise.
    pub error: String,
    /// In a restore, the short ID and the time of the snapshot.
    pub snapshot: String,
    pub snapshot_time: Timestamp,
    /// See [`crate::backup::Replay::reached`].
    pub last_commit: Timestamp,
}

/// The steps of a node in a move. The source only reports `Finished`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MoveStep {
    #[default]
    Copying,
    /// Little is left to copy.
    CaughtUp,
    /// The source has locked the volumes, and the copy of the target is identical and on disk.
    Verified,
    Failed,
    /// The node has carried out the final phase, `Switched` or `Canceled`.
    Finished,
}
