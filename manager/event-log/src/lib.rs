//! Events of the cluster and of all nodes, in the same order on every manager.
//!
//! Each event has its position in the Raft log. Every manager derives the events of cluster objects
//! from the changes that it applies. Events that nodes report are carried in the log entries, and
//! never enter the store. A manager keeps the latest events in memory, and the others in encrypted
//! files with a limited size and age.
//!
//! The crate has two background tasks. [`EventLog::run`] writes events to disk until its manager
//! stops. The future of an [`EventWriter`] proposes events until its last handle is dropped.

mod audit;
mod backups;
mod changes;
mod files;
mod history;
mod log;
mod migrate;
mod segments;
mod unwritten;
mod writer;

pub use events::{Batch, Deleted, EventStream, Recorded};
pub use files::{DiskOptions, Limit};
pub use log::{Entry, EventLog};
pub use writer::{EventWriter, Written};

#[cfg(test)]
mod tests;
