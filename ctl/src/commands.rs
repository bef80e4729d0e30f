//! The commands: one module each, with its flags and its output.

pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod content;
pub(crate) mod context;
pub(crate) mod dashboard;
pub(crate) mod debug;
pub(crate) mod docker_check;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod info;
pub(crate) mod inspect;
pub(crate) mod job;
pub(crate) mod node;
pub(crate) mod overview;
pub(crate) mod port_forward;
pub(crate) mod registry;
pub(crate) mod route;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod stack;
pub(crate) mod swarm;
pub(crate) mod system;
pub(crate) mod token;
pub(crate) mod version;
