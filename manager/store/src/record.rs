//! Part of a log entry that does not change the store.

use types::{Author, Event};

/// Events in addition to the changes of a transaction. Every manager receives them with the same
/// position in the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventRecord {
    /// The user who has requested the transaction.
    pub author: Option<Author>,
    /// Events of nodes, with the indexes that the nodes have given them.
    pub events: Vec<Event>,
}
