//! Tests that download large clients or take minutes.

mod containers;
mod discovery;
mod libraries;
mod portainer;
mod scanners;
mod stacks;
mod swarm;
