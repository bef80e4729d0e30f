//! Moves of volumes: which of them may start, and their phases.

mod imports;
mod phases;
mod start;

pub use phases::{VolumeMover, cancel_move};
pub use start::{MoveRequest, movable_volumes, plan_move};

#[cfg(test)]
mod tests;
