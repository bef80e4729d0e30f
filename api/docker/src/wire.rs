//! Structs with the fields of Docker's API, one file for each kind of object, and their conversions.
//!
//! Types of the crate `types` are used where their JSON form is that of Docker.

pub(crate) mod container;
pub(crate) mod container_resources;
pub(crate) mod container_spec;
pub(crate) mod container_summary;
pub(crate) mod content;
pub(crate) mod exec;
pub(crate) mod host_config;
pub(crate) mod image;
pub(crate) mod mount;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod service;
pub(crate) mod statistics;
pub(crate) mod swarm;
pub(crate) mod system;
pub(crate) mod task;
pub(crate) mod task_spec;
pub(crate) mod volume;

use serde::{Serialize, Serializer};
use types::Timestamp;

/// Docker's form of a time that is not set.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Whether a field can be left out.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Go's `struct{}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub(crate) struct Empty {}

/// A time, also one that is not set.
pub(crate) fn time<S: Serializer>(at: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    match at.is_set() {
        true => serializer.collect_str(at),
        false => serializer.serialize_str(NEVER),
    }
}

/// An empty list as `null`.
pub(crate) fn null_if_empty<T: Serialize, S: Serializer>(
    list: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match list.is_empty() {
        true => serializer.serialize_none(),
        false => serializer.collect_seq(list),
    }
}

/// Keeps a setting that Docker's clients do not know, because their updates never contain it.
pub(crate) fn keep<T: Default + PartialEq>(new: &mut T, stored: T) {
    if is_default(new) {
        *new = stored;
    }
}
