//! Docker's API over HTTP, as a front end of the cluster and of this machine.
//!
//! Each call is one line in the table of [`routes`] and one function in the module of its object.
//! Dispatch, authorization rules and the compatibility page are derived from this table. All that
//! clients depend on is in this crate and in [`docker_wire`]: the structs, the texts of errors, and
//! the formats of streams. Decisions are made by [`control_api::ControlApi`] for the cluster, and
//! by [`worker_api::MachineApi`] for this machine.
//!
//! The crate spawns these tasks, where `stop` is the cancellation token that [`serve`] takes:
//!
//! | spawned task | ends |
//! |---|---|
//! | connection of a client | with the client, or soon after `stop` |
//! | pull, push or build that reports its progress | with its response |
//! | session with a program in a container | with the program, an attached client, or `stop` |

mod api;
mod audit;
mod build;
mod buildkit;
mod check_object;
mod compatibility;
mod compose;
mod containers;
mod contents;
mod credentials;
mod daemon;
mod disk;
mod error;
mod events;
mod filters;
mod frames;
pub mod fuzzing;
mod half_close;
mod hijack;
mod images;
mod logs;
mod networks;
mod nodes;
mod parameters;
mod plugins;
mod progress;
mod refused;
mod registries;
mod request;
mod response;
mod route;
mod routes;
mod server;
mod services;
mod sessions;
mod swarm;
mod system;
mod tasks;
mod time;
mod unsupported;
mod upload;
mod version;
mod volumes;
mod wire;

// Decodes JSON as Docker does, for the modules that use it as `crate::json`.
use docker_wire::json;

pub use api::Parts;
pub use buildkit::builds::Builds;
pub use check_object::check_object;
pub use compatibility::rendered;
pub use daemon::{AuditObject, AuditResult, Daemon, Join, LocalNode, LocalState, NewSwarm};
pub use error::Error;
pub use server::{rules, serve};
pub use sessions::{Containers, Router};
