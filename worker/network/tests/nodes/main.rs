//! Nodes as network namespaces of this machine: their networks, repair and clean-up. Needs root.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod blocked;
mod clean;
mod conflicts;
mod connections;
mod documented;
mod encrypted;
mod firewall;
mod frames;
mod gate;
mod host_firewalls;
mod ingress;
mod lab;
mod local;
mod mtu;
mod overlay;
mod paths;
mod repair;
mod spoofing;
