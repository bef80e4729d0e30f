//! The daemon's own log: its levels, its output, and its latest lines.

pub(crate) mod levels;
pub(crate) mod output;
pub(crate) mod recent;
