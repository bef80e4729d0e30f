//! Structs with the fields of Docker's API, one module for each kind of object, and their
//! conversions to and from domain types. No I/O: the daemon and `swarmctl` both use them.
//!
//! Where a domain type (crate `types`) already has Docker's JSON form, it is used directly. Decode
//! requests with [`json`], which is as lenient as Docker.

pub mod container;
mod container_resources;
mod container_spec;
pub mod content;
pub mod exec;
pub mod health;
pub mod host_config;
pub mod inspect;
pub mod json;
mod mount;
pub mod network;
pub mod node;
mod omitted;
pub mod plugin;
pub mod release;
pub mod service;
pub mod swarm;
pub mod system;
pub mod task;
pub mod task_spec;
pub mod volume;

pub use omitted::is_blank;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::Timestamp;
pub use types::is_default;

/// Go's zero time, which Docker shows for a time that is not set.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// A request cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A field of the request has an invalid or unsupported value.
    #[error("{0}")]
    Invalid(String),
    /// The request names an unknown network driver, or a secret or config by a malformed ID.
    #[error("{0}")]
    NotFound(String),
}

impl Error {
    fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }

    /// A field has an invalid value.
    fn field(field: &str, problem: impl std::fmt::Display) -> Self {
        Self::Invalid(format!("{field}: {problem}"))
    }
}

/// Go's `struct{}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Empty {}

/// A serializer for a time, which shows an unset one as Go's zero time.
pub fn time<S: Serializer>(at: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    if at.is_set() { serializer.collect_str(at) } else { serializer.serialize_str(ZERO_TIME) }
}

/// The deserializer for the format of [`time`].
fn read_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        ZERO_TIME => Ok(Timestamp::default()),
        text => text.parse().map_err(serde::de::Error::custom),
    }
}

/// Serializes a list, and an empty one as `null`, as Go does for a nil slice.
pub fn null_if_empty<T: Serialize, S: Serializer>(
    list: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if list.is_empty() { serializer.serialize_none() } else { serializer.collect_seq(list) }
}

/// Returns `None` if the value equals the default of its type.
fn non_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (!is_default(&value)).then_some(value)
}

fn to_strings(values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

/// Keeps the stored value of a setting that an update leaves unset. This is for settings that
/// Docker's clients do not know, and so would reset with every update.
fn keep_if_unset<T: Default + PartialEq>(new: &mut T, stored: T) {
    if is_default(new) {
        *new = stored;
    }
}
