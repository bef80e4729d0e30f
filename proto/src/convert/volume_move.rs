//! Conversions of moves of volumes from one node to another.

use types::volume_move::{MoveOrder, MovePhase, MoveReport, MoveStep, VolumeMove};

use super::message::{enums, messages};
use crate::{dispatcher, objects};

enums! {
    MovePhase = objects::MovePhase { Copying, Stopping, Switched, Canceled }
    MoveStep = objects::MoveStep { Copying, CaughtUp, Verified, Failed, Finished }
}

// If absent, a `required` message is an error, and a `default` one decodes as the default.
messages! {
    required VolumeMove = objects::VolumeMove {
        id, volumes, from, to, phase, pending, tasks, error, changed_at, restore,
    }
    default MoveReport = objects::MoveReport {
        id, step, copied_bytes, total_bytes, error, snapshot, snapshot_time, last_commit,
    }
    required MoveOrder = dispatcher::MoveOrder {
        id, volumes, from, to, phase, addr, restore, repository, database, awaits_log,
    }
}
