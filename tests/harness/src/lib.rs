//! A swarm on one machine. Nodes are network and PID namespaces that run the real programs.
//!
//! The demo, the benchmarks and the end-to-end tests use it. Everything that a [`Lab`] creates
//! (processes, namespaces, cgroups, files) is removed when it is dropped, also after a panic.

pub mod browser;
pub mod cases;
pub mod dashboard;
pub mod debian;
pub mod demo;
pub mod developer_day;
pub mod host;
mod http;
pub mod image;
pub mod ipv6;
pub mod lab;
pub mod layer;
pub mod machine;
pub mod node;
mod partition;
pub mod probe;
pub mod programs;
pub mod registry;
pub mod relay;
pub mod server;

pub use host::HostOptions;
pub use lab::{Lab, LabOptions};
pub use machine::Machine;
pub use node::{Finished, Node, words};
pub use probe::Probe;
pub use programs::Programs;
pub use test_machine::{
    Namespace, TIMEOUT, busybox, capture, eventually, has_containers, has_namespaces, has_package,
    has_program, leftovers, missing, number_from_env, run, short_or_long, skip, uninterrupted,
    wait_for,
};
