//! End-to-end tests of membership, failures, recovery and upgrades.

mod addresses;
mod certificates;
mod contexts;
mod ipv6;
mod links;
mod liveness;
mod lock;
mod membership;
mod no_quorum;
mod reboots;
mod recovery;
mod restart;
mod rolling;
mod slow;
mod stale_managers;
mod uninstall;
