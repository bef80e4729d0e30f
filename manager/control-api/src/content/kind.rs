//! Differences between secrets and configs, by the type of their ID.

use std::fmt::Display;
use std::sync::Arc;

use prost::Message as _;
use store::{Kind, Object, State};
use types::id::RandomSource;
use types::secret::{Content, ContentId, ContentSpec};
use types::{ConfigId, SecretId};

use crate::validate::{self, Checked};
use crate::{Error, key};

/// Implemented by `SecretId` and `ConfigId`, so that generic code can handle both kinds of object.
pub(crate) trait ContentKind:
    Copy + Display + Into<ContentId> + PartialEq + Send + Sync
{
    const KIND: Kind;

    fn new_id(random: &mut dyn RandomSource) -> Self;
    /// Finds a secret or config by name, ID or unique ID prefix.
    fn find(state: &State, key: &str) -> Result<Arc<Content<Self>>, Error>;
    fn by_name<'s>(state: &'s State, name: &str) -> Option<&'s Arc<Content<Self>>>;
    /// Validates a new secret or config. `size` is the size of its content, if it has any.
    fn check(spec: &ContentSpec, size: Option<usize>) -> Checked;
    fn object(content: Arc<Content<Self>>) -> Object;
    /// The size of the object as a protobuf message, which counts toward that of a transaction.
    fn encoded_bytes(content: &Content<Self>) -> usize;
}

impl ContentKind for SecretId {
    const KIND: Kind = Kind::Secret;

    fn new_id(random: &mut dyn RandomSource) -> Self {
        Self::generate(random)
    }

    fn find(state: &State, key: &str) -> Result<Arc<Content<Self>>, Error> {
        key::secret(state, key).cloned()
    }

    fn by_name<'s>(state: &'s State, name: &str) -> Option<&'s Arc<Content<Self>>> {
        state.secret_by_name(name)
    }

    fn check(spec: &ContentSpec, size: Option<usize>) -> Checked {
        validate::secret(spec, size)
    }

    fn object(content: Arc<Content<Self>>) -> Object {
        content.into()
    }

    fn encoded_bytes(content: &Content<Self>) -> usize {
        proto::objects::Secret::from(content).encoded_len()
    }
}

impl ContentKind for ConfigId {
    const KIND: Kind = Kind::Config;

    fn new_id(random: &mut dyn RandomSource) -> Self {
        Self::generate(random)
    }

    fn find(state: &State, key: &str) -> Result<Arc<Content<Self>>, Error> {
        key::config(state, key).cloned()
    }

    fn by_name<'s>(state: &'s State, name: &str) -> Option<&'s Arc<Content<Self>>> {
        state.config_by_name(name)
    }

    fn check(spec: &ContentSpec, size: Option<usize>) -> Checked {
        validate::config(spec, size.unwrap_or_default())
    }

    fn object(content: Arc<Content<Self>>) -> Object {
        content.into()
    }

    fn encoded_bytes(content: &Content<Self>) -> usize {
        proto::objects::Config::from(content).encoded_len()
    }
}
