//! End-to-end tests of Docker's API, with real clients.

mod cluster;
mod slow;
