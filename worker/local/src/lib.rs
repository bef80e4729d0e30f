//! Containers of this node without a service, with or without a swarm.
//!
//! [`LocalContainers`] stores what users have requested, one file for each container. Like the
//! agent, it drives a controller for each: the executor's object that runs one container. Unlike a
//! task, a container keeps its files when it ends, and can start again. To the executor and the
//! runtime, it is a task without a service (see [`Task::is_local`](types::Task::is_local)).
//!
//! | background task | ends |
//! |---|---|
//! | supervisor of a container: waits for its end and restarts it | when no restart follows |
//! | change that a user has requested | when it is complete, even if the client disconnects |

// The test fixture shared with `worker/containers` refers to that crate by this name.
#[cfg(test)]
extern crate containers as swarm_containers;

mod change;
mod container;
mod containers;
mod create;
mod entry;
mod error;
mod files;
mod hosts;
mod limits;
mod links;
mod names;
mod network;
mod owned_volumes;
mod query;
mod remove;
mod renamed;
mod restart;
mod run;
mod sharing;
mod step;
mod supervise;
#[cfg(test)]
mod tests;

pub use ::containers::container_id;
pub use change::StopOptions;
pub use container::{Exit, LocalContainer, State, Status};
pub use containers::LocalContainers;
pub use create::Created;
pub use error::Error;
pub use query::WaitCondition;
pub use remove::RemoveOptions;
pub use run::PreparedRun;
