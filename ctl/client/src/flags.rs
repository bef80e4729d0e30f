//! Flags and input that several commands share.

pub mod container;
pub mod content_trust;
pub mod edit;
pub mod filter;
pub mod image_changes;
pub mod list;
pub mod membership;
pub mod node;
pub mod parse;
pub mod prune;
pub mod secret_input;
pub mod signing_keys;
pub mod wait_timeout;
