//! Contexts: saved endpoints and credentials of clusters.

mod document;
mod store;

pub(crate) use document::{Document, Endpoint, LEN_MAX};
pub(crate) use store::{ContextStore, DEFAULT, read_bounded, write_new};
