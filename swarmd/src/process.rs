//! The daemon's process: its privileges, its memory, and its messages to systemd.

pub mod harden;
pub mod memory;
pub mod service_manager;
pub(crate) mod watchdog;
