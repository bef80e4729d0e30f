//! The parts that the commands for whole machines share: `init ssh://`, `node add`, `node rm ssh://`,
//! `upgrade` and `node reboot`.
//!
//! The client drives these operations, and keeps no state of its own. It reads each step from the
//! machines, so repeating an interrupted command continues it.

pub(crate) mod facts;
pub(crate) mod health;
pub(crate) mod machine;
pub(crate) mod progress;
pub(crate) mod release;
pub(crate) mod swarm;
