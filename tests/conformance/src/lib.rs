//! Compares swarmd with Docker's engine. Scenarios are recorded on dockerd, and replayed on swarmd.
//!
//! `tests/conformance/README.md` describes the files and the commands.

mod accepted;
mod action;
mod compare;
mod engine;
mod explore;
mod facts;
mod files;
mod known;
mod normalize;
pub mod proxies;
mod record;
mod recording;
mod replay;
mod response;
mod run;
mod scenario;
#[cfg(test)]
mod tests;
mod workers;

pub use explore::explore;
pub use record::record;
pub use replay::{Report, replay};
