//! Client of the proxy process: binds its ports, starts, configures and replaces it.
//!
//! The daemon declares the desired state through [`Proxy`]. One task, the [`Service`], applies it
//! and publishes the outcome; both travel in `watch` channels. The process faces the internet, so
//! its responses are untrusted.

mod access_log;
mod client;
mod kept_log;
mod keys;
pub mod message;
pub mod notable;
mod ports;
mod process;
mod service;
mod status;
mod table;

pub use access_log::{LOGGED_REQUESTS_MAX, LogEntry, LogPage, LogPosition};
pub use client::{Error, Options, Proxy};
pub use fd_socket::ProgramSource;
pub use keys::{Certificate, Keys};
pub use service::Service;
pub use status::{DURATION_BOUNDS, FailureKind, RouteCounts, STATUS_CLASSES, Status};
pub use table::{Backend, Match, Route, RoutedService, Table, Trial};

/// Name of the executable file, and of the process.
pub const PROGRAM: &str = "swarm-proxy";
