//! Flags and input that several commands share.

pub(crate) mod container;
pub(crate) mod content_trust;
pub(crate) mod edit;
pub(crate) mod filter;
pub(crate) mod image_changes;
pub(crate) mod list;
pub(crate) mod node;
pub(crate) mod parse;
pub(crate) mod prune;
pub(crate) mod secret_input;
pub(crate) mod signing_keys;
pub(crate) mod wait_timeout;
