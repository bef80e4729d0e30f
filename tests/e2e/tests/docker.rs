//! End-to-end tests of Docker's API, with real clients.

mod audit;
mod both_sockets;
mod builds;
mod cluster;
mod container_requests;
mod containers;
mod images;
mod migration;
mod protocol;
mod remote;
mod slow;
mod ssh;
