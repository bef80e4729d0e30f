//! Backups of volumes on a node. [`Backups`] keeps the schedule of the node's tasks, and [`restic`]
//! runs the program that writes and reads the repositories. [`care`] keeps these restorable, and
//! [`log`] continues the snapshots of PostgreSQL.
//!
//! The crate reads the date only from its callers, so that tests can choose it.

mod backups;
pub mod care;
mod error;
pub mod log;
pub mod restic;

pub use backups::{Backups, Parts, remove_leftovers};
pub use error::Error;
