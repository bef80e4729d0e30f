//! Events of the cluster and of all nodes, in the same order on every manager.
//!
//! Each event has its position in the Raft log. Those of cluster objects follow from the changes
//! that every manager applies. Those of nodes are in the log entries themselves, but not in the
//! store. A manager keeps the latest events in memory, and the others in encrypted files with a
//! limited size and age.
//!
//! | spawned task | ends |
//! |---|---|
//! | writes events to disk: [`EventLog::run`] | with its manager |
//! | proposes events: [`EventWriter`] | with its last handle |

mod audit;
mod changes;
mod files;
mod history;
mod log;
mod segments;
mod unwritten;
mod writer;

pub use events::{Batch, Deleted, EventStream, Recorded};
pub use files::{DiskOptions, Limit};
pub use log::{Entry, EventLog};
pub use writer::{EventWriter, Written};

#[cfg(test)]
mod tests;
