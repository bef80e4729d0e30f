//! Filters and lookups of containers, images, volumes and networks, as in Docker.
//!
//! The daemon and `swarmctl` both select with these functions, so Docker's clients and `swarmctl`
//! get the same answers.

pub mod container;
pub mod image;
pub mod network;
pub mod prune;
pub mod volume;

use regex_lite::RegexBuilder;
use types::filter::InvalidFilter;

/// Maximum size of a compiled regular expression, which is compiled again for each tested name.
const PATTERN_BYTES_MAX: usize = 32 << 10;

/// A filter is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Unknown(#[from] InvalidFilter),
    #[error("invalid filter {key}={value}: {problem}")]
    Value { key: String, value: String, problem: String },
    /// `before` or `since` names a container that does not exist.
    #[error("No such container: {0}")]
    NoContainer(String),
    /// `before` or `since` names an image that does not exist.
    #[error("No such image: {0}")]
    NoImage(String),
}

fn invalid(key: &str, value: &str, problem: &str) -> Error {
    Error::Value { key: key.to_owned(), value: value.to_owned(), problem: problem.to_owned() }
}

/// Whether the value of a filter is a regular expression that matches a part of the text. As in
/// Docker, an invalid one matches nothing.
fn is_match(value: &str, text: &str) -> bool {
    // Most values are parts of names, and need no compilation.
    let is_plain = value.chars().all(|char| char.is_alphanumeric() || "-_".contains(char));
    let compiled = || RegexBuilder::new(value).size_limit(PATTERN_BYTES_MAX).build();
    text.contains(value) || !is_plain && compiled().is_ok_and(|pattern| pattern.is_match(text))
}

#[cfg(test)]
fn parse_filters(texts: &str) -> Vec<types::filter::Filter> {
    texts.split(' ').map(|text| text.parse().unwrap()).collect()
}
