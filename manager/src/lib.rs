//! A complete manager, which runs without sockets and directories of its own.
//!
//! [`Manager::start`] assembles it from its [`Parts`]. The caller serves the manager's gRPC
//! services and provides connections to other managers.
//!
//! | background work | where | ends |
//! |---|---|---|
//! | leadership: starts and stops the leader loops | `leader` | [`Manager::stop`] |
//! | joining the Raft group | `join_raft` | after joining |
//! | counting the swarm's tasks that have ended | `task_ends` | [`Manager::stop`] |
//! | writing events to disk | `event_log` | [`Manager::stop`] |
//! | work of front ends, such as a listener | [`Manager::tasks`] | [`Manager::stop`] |
//!
//! If one of them fails, [`Manager::ended`] returns, and the caller starts the manager again.

mod announcer;
mod autoscaler;
mod bootstrap;
mod error;
mod feed;
mod join_raft;
mod leader;
mod leader_client;
mod leader_loop;
mod loop_context;
pub mod loops;
mod manager;
mod members;
mod membership;
mod notifier;
mod parts;
mod plan_spans;
mod proposer;
mod restore;
mod stack_stopper;
mod state_machine;
mod status;
mod task_ends;

pub use background::TaskGroup;
pub use bootstrap::{Bootstrap, InitialState};
pub use dispatcher::{Answers, SecretDrivers};
pub use error::Error;
pub use manager::Manager;
pub use membership::LocalMembership;
pub use parts::{NodeDialer, Parts};
pub use proposer::RaftProposer;
pub use restore::{RestoreError, RestoredState, recovery};
pub use state_machine::StoreStateMachine;
pub use status::{LoopStatus, ManagerMonitor, ManagerStatus};
pub use task_ends::EndedTasks;

// Crates whose types are part of this interface.
pub use {acme, control_api, event_log, raft, signer, store};
