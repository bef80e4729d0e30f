//! Reads compose files into a typed, checked [`Project`], or returns all errors with positions.
//!
//! The crate has no I/O: a [`Source`] gives it files and variables. A file passes these steps:
//!
//! 1. The crate `yaml` parses it to a tree of values with positions, of limited size and depth.
//! 2. `files` replaces variables, adds included and extended files, and merges all of them.
//! 3. `loading` reads the typed values: `container` those of any container, `local` those that only
//!    apply without a swarm. `fields` reports values of the wrong type, and unknown keys.
//! 4. In a stack, `compose_rules` applies Compose's rules, or `differences` warns of Docker's.
//! 5. `stack` converts the project to objects of a cluster, `containers` to those of one machine.

mod aliases;
mod attachments;
mod build;
mod command;
mod compose_rules;
mod container;
mod containers;
mod content_files;
mod context;
mod deploy;
mod develop;
mod differences;
mod docker_form;
mod dotenv;
mod environment;
mod extends;
mod fields;
mod files;
mod hooks;
mod interpolate;
mod limits;
mod loading;
mod local;
mod merge;
mod mounts;
mod names;
mod objects;
mod order;
mod origin;
mod own_labels;
mod paths;
mod ports;
mod print;
mod problem;
mod project;
mod references;
mod service;
mod service_rules;
mod sidecars;
mod source;
mod stack;
mod stack_settings;
mod staging;
mod unset;
mod unsupported;
mod used_files;
mod user_path;

pub use build::{Build, is_url};
pub use containers::{Container, ContainerFile, FILES_LABEL, NUMBER_LABEL, ONE_OFF_LABEL};
pub use develop::{Reaction, WatchRule};
pub use dotenv::literal_variables;
pub use hooks::{Hook, Hooks, InitContainer};
pub use loading::{has_files, is_named_by_directory, load, project_name};
pub use origin::Object;
pub use problem::{Errors, Origin, Position, Problem};
pub use project::Project;
pub use service::{Pull, Service};
pub use source::{Deployed, Input, Source, Target};
pub use types::local::{PROJECT_LABEL, SERVICE_LABEL};
pub use used_files::{FileRole, UsedFile};
pub use user_path::MountedPath;

#[cfg(test)]
mod tests;
