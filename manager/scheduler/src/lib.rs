//! Scheduler: assigns tasks to nodes. Filters reject unsuitable nodes. Of the others, it prefers
//! the one with the fewest tasks of the service, which *spreads* them.
//!
//! [`Scheduler`] keeps the nodes ordered by their load. The cost of a plan depends on the number of
//! waiting tasks, not on the number of nodes or of all tasks. It only sets the state ASSIGNED, and
//! SHUTDOWN for tasks that were canceled before that. The crate `volumes` says where the data of a
//! task is.
//!
//! [`VolumeMover`] advances the move of a volume between nodes from phase to phase. [`Rebalancer`]
//! selects running tasks to move to nodes with fewer tasks. [`Drainer`] carries out drains and reboots.

mod backup_watch;
pub mod backups;
mod drains;
mod failures;
mod filter;
mod groups;
mod load;
pub mod logs;
mod memory;
mod moves;
mod neighbors;
mod order;
mod pass;
mod queue;
mod rebalance;
pub mod restore_tests;
mod returns;
mod rollback;
mod scheduler;
mod sets;
mod sidecars;
mod sources;
mod spread;
mod stops;
mod successors;
mod waiting;

#[cfg(test)]
mod fixture;

pub use backup_watch::BackupWatch;
pub use drains::{DrainStep, Drainer, drain_step, healthy_replicas};
pub use filter::is_eligible;
pub use groups::{Unfit, UnfitGroup, unfit_groups};
pub use moves::{
    MoveRequest, RestoreRequest, StackMove, VolumeMover, assume_success, cancel_move,
    cancel_moves_of_drain, cancel_return, failed_returns, has_ended, movable_volumes, move_warning,
    moves_of_return, moving_tasks, path_users, plan_move, plan_restore, prepared_return,
    tasks_to_stop, unrestored_volumes,
};
pub use neighbors::{Neighbor, Shared, neighbors};
pub use rebalance::{Rebalancer, expected_moves, rebalancing_obstacle};
pub use rollback::rollback_obstacle;
pub use scheduler::Scheduler;
pub use sets::{SetSpread, expected_spread};
pub use sources::{NoNode, Reason, Sites, Wishes, select_nodes};
pub use stops::{Stops, awaits_dependents, awaits_migration, is_at_work};
pub use successors::Successors;
