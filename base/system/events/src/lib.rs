//! Lists of events in memory, which many readers can follow.
//!
//! Every machine has a [`Journal`] for the events of its containers, images, volumes and networks,
//! and every manager has a journal for the cluster. Writing never waits for readers: a slow reader
//! continues with the oldest event in memory, and learns how many events it has missed.

mod follower;
mod journal;

pub use follower::{Batch, EventStream, Follower};
pub use journal::{Deleted, Journal, Recorded};
