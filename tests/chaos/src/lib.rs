//! Chaos tests: an application, an operator and overlapping faults on real daemons.
//!
//! A seed determines a [`Schedule`]. [`run`] executes it and records a [`History`], and [`check`]
//! finds the violations in it.

pub mod check;
mod describe;
pub mod history;
pub mod repeat;
pub mod report;
mod run;
pub mod schedule;
pub mod verdict;

pub use check::{Violation, check};
pub use history::History;
pub use run::run;
pub use schedule::Schedule;
