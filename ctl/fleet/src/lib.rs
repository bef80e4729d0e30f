//! The commands for whole machines, `node add`, `node reboot` and `upgrade`, and the parts that
//! they share with `init ssh://` and `node rm ssh://`.
//!
//! The client drives these operations, and keeps no state of its own. It reads each step from the
//! machines, so repeating an interrupted command continues it. The leader completes a single reboot.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod add;
pub mod copy;
mod facts;
mod health;
mod interfaces;
pub mod machine;
pub mod progress;
pub mod reboot;
pub mod release;
pub mod swarm;
pub mod upgrade;
