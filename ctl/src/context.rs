//! Contexts: saved endpoints and credentials of clusters.

mod commands;
mod document;
mod store;

pub(crate) use commands::{Command, save};
pub(crate) use document::{Document, Endpoint};
pub(crate) use store::{ContextStore, DEFAULT, write_new};
