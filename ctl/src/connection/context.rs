//! Contexts: saved endpoints and credentials of clusters.

mod document;
mod store;

pub(crate) use document::{Document, Endpoint};
pub(crate) use store::{ContextStore, DEFAULT, write_new};
