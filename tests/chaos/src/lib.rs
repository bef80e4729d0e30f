//! Chaos tests: an application, an operator and overlapping faults on real daemons.
//!
//! A seed determines a [`Schedule`]. [`run`] executes it and records a [`History`], and [`check`]
//! finds the violations in it. [`run_year`] does the same for a [`year::Plan`].
//! [`story`] follows the guides instead, and checks the promises to users.

pub mod check;
mod describe;
pub mod history;
pub mod repeat;
pub mod report;
mod run;
pub mod schedule;
pub mod story;
pub mod verdict;
pub mod year;

pub use check::{Violation, check};
pub use history::History;
pub use run::{run, run_year};
pub use schedule::Schedule;
