//! Docker's JSON types: those of [`docker_wire`], and those that are built from the daemon's state.

pub(crate) mod cluster;
pub(crate) mod container_summary;
pub(crate) mod image;
pub(crate) mod statistics;
pub(crate) mod volume;

use docker_wire::{Empty, is_default, null_if_empty, time};
pub(crate) use docker_wire::{
    container, content, exec, host_config, network, node, plugin, service, swarm, system, task,
};
