//! The commands of `swarmctl` for containers, images, builds, Compose, volumes, networks and
//! plugins: one module each, with its flags and its output.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod attach;
pub mod build;
pub mod builder;
mod cells;
mod commit;
pub mod compose;
pub mod container;
mod cp;
mod diff;
pub mod exec;
mod export;
pub mod image;
mod logs;
pub mod manifest;
pub mod network;
pub mod outgoing;
pub mod plugin;
pub mod search;
mod stats;
mod top;
pub mod volume;
mod wait;
