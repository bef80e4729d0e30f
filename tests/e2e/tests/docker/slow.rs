//! Tests that download large clients or take minutes.

mod containers;
mod discovery;
mod libraries;
mod portainer;
mod stacks;
mod swarm;
