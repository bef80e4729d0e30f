//! Errors with the lines of the Dockerfile that caused them.

use std::fmt;

/// An inclusive range of line numbers, which count from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lines {
    pub first: usize,
    pub last: usize,
}

impl Lines {
    #[must_use]
    pub fn at(line: usize) -> Self {
        Self { first: line, last: line }
    }
}

/// The Dockerfile is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub message: String,
    /// `None` if the problem is in no particular line.
    pub lines: Option<Lines>,
}

impl Error {
    pub fn new(lines: Lines, message: impl Into<String>) -> Self {
        Self { message: message.into(), lines: Some(lines) }
    }

    /// An error in the arguments of an instruction. The message has the number of its line, as in
    /// Docker.
    pub(crate) fn instruction(lines: Lines, problem: impl fmt::Display) -> Self {
        let first = lines.first;
        let message = format!("dockerfile parse error on line {first}: {problem}");
        Self::new(lines, message)
    }
}
