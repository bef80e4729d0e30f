//! End-to-end tests of Docker's API, with real clients.

mod cluster;
mod migration;
mod protocol;
mod remote;
mod slow;
