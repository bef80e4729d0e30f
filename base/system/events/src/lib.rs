//! Lists of events in memory, which many readers can follow.
//!
//! Every machine has a [`Journal`] of its own containers, images, volumes and networks, and every
//! manager one of the cluster. Writing never waits for readers: one that is too slow continues with
//! the oldest event in memory, and learns how many it has missed.

mod follower;
mod journal;

pub use follower::{Batch, EventStream, Follower};
pub use journal::{Deleted, Journal, Recorded};
