//! Moves of volumes. A *move* takes volumes and their tasks from a source node to a target node.
//!
//! It is stored in the cluster object. `start` decides whether it may begin, and `imports` records
//! the use of an imported volume as a move that has already switched. The nodes report their steps
//! in their descriptions, and `phases` advances the move by these reports:
//!
//! ```text
//! Copying    the tasks run on the source while the target copies the volumes
//! Stopping   the target has caught up and has the images of the tasks, so these are stopped
//! Switched   the tasks have ended and the target has verified its copy, which is now the valid one
//! Canceled   an error or a user has ended the move before the switch; the source stays valid
//! ```
//!
//! A restore from a backup is a move too: `restores` has its differences, and `applications` those
//! under Compose's rules. `migrations` brings the restored data up to the present program. `stacks` lets a
//! whole stack follow its volumes.
//! `paths` has the absolute paths of a restore. `returns` has the moves of `rollback --data`.
//!
//! A switched or canceled move stays stored until both nodes have finished it and clients have had
//! time to read the result. A switched move also stays as long as the store has a task that the
//! move stopped, because the successor of that task finds the volume through the move.

mod applications;
mod forecast;
mod imports;
mod migrations;
mod nodes;
mod paths;
mod phases;
mod restores;
mod returns;
mod stacks;
mod start;

pub use forecast::assume_success;
pub use nodes::has_ended;
pub use paths::path_users;
pub use phases::{VolumeMover, cancel_move, cancel_moves_of_drain, moving_tasks, tasks_to_stop};
pub use restores::{RestoreRequest, plan_restore, unrestored_volumes};
pub use returns::{cancel_return, failed_returns, moves_of_return, prepared_return};
pub use stacks::StackMove;
pub use start::{MoveRequest, movable_volumes, move_warning, plan_move};

#[cfg(test)]
mod tests;
