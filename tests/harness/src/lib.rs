//! A swarm on one machine. Nodes are network and PID namespaces that run the real programs.
//!
//! The demo, the benchmarks and the end-to-end tests use it. Everything that a [`Lab`] creates
//! (processes, namespaces, cgroups, files) is removed when it is dropped, also after a panic.

pub mod applications;
pub mod authority;
pub mod backups;
pub mod browser;
pub mod calls;
pub mod cases;
pub mod clients;
pub mod dashboard;
pub mod database;
pub mod debian;
pub mod demo;
pub mod developer_day;
pub mod dns_provider;
pub mod docker;
pub mod docker_registry;
pub mod dockerd;
pub mod fleet;
pub mod host;
pub mod http;
pub mod image;
pub mod ipv6;
pub mod lab;
pub mod layer;
pub mod load;
pub mod machine;
pub mod nat;
pub mod node;
pub mod pages;
mod partition;
pub mod playground;
pub mod postgres_cluster;
pub mod probe;
pub mod programs;
mod random;
pub mod registry;
pub mod relay;
pub mod released;
pub mod server;
mod setup;
pub mod site;
mod wait;

pub use host::HostOptions;
pub use lab::{Lab, LabOptions};
pub use machine::Machine;
pub use node::{Finished, Node, Task, words};
pub use probe::Probe;
pub use programs::Programs;
pub use random::Random;
pub use rustix::process::Signal;
pub use setup::{
    RAFT_TIMING, finish, lab, lab_on, lab_with, lab_with_busybox, plain_swarm, swarm,
    with_environment,
};
pub use test_machine::{
    Namespace, TIMEOUT, busybox, capture, cgroup, disk, eventually, has_containers, has_namespaces,
    has_package, has_program, leftovers, missing, number_from_env, run, short_or_long, skip,
    uninterrupted, wait_for,
};
pub use wait::{wait_ok, wait_until};
