//! End-to-end tests of networks, published ports and network partitions.

mod addresses;
mod attachable;
mod bandwidth;
mod connect;
mod data_path;
mod draining;
mod encryption;
mod habits;
mod kept_addresses;
mod load_balancer;
mod local;
mod mesh;
mod nat;
mod overlay;
mod partition;
mod releases;
mod routes;
mod sidecars;
mod verify;
