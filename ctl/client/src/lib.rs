//! The parts that the commands of `swarmctl` share: connections, errors, flags, output, and the
//! requests that commands of several crates make.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod connection;
pub mod credentials;
pub mod drain;
pub mod error;
pub mod flags;
pub mod home;
pub mod node_checks;
pub mod node_spec;
pub mod objections;
pub mod output;
pub mod service_logs;
pub mod unnamed_data;
pub mod upload;
pub mod version;
