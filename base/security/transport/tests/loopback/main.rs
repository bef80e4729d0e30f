//! Integration tests with real TLS and gRPC connections on the loopback interface.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

// The name of the crate in the rest of the workspace.
extern crate swarm_transport as transport;

mod authorization;
mod echo;
mod fixture;
mod joining;
mod local_socket;
mod mutual_tls;
mod other_addresses;
mod rotation;
