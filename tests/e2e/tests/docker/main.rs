//! End-to-end tests of Docker's API, with real clients.

mod cluster;
mod container_requests;
mod containers;
mod migration;
mod protocol;
mod remote;
mod slow;
