//! Contexts: saved endpoints and credentials of clusters.

mod document;
pub(crate) mod managers;
mod store;

pub use document::{Document, Endpoint, LEN_MAX};
pub use store::{ContextStore, DEFAULT, read_bounded, write_new};
