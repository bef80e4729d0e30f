//! Work in the background, whose owner notices a panic.
//!
//! A [`TaskGroup`] owns the async tasks of a component. [`joined`] passes panics on to the owner of
//! a `JoinSet`, and [`caught`] stops a panic for an owner that must keep running. [`blocking`] and
//! [`on_thread`] run blocking work. [`lookup_host`] resolves a name, and [`dial()`] connects to a
//! host with several addresses.

mod dial;
mod lookup;
mod task_group;
mod work;

pub use dial::{dial, dial_host};
pub use lookup::lookup_host;
pub use task_group::TaskGroup;
pub use work::{blocking, caught, joined, on_thread};
