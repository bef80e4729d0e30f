//! The web pages of `swarmctl dashboard`.
//!
//! A [`Backend`] makes all calls to the daemon, so this crate only presents data. Pages are pure
//! functions of a [`report::Snapshot`] and of their feeds, which are page-specific data such as logs. Each
//! open page has a stream of server-sent events with its newest HTML, which a script merges into
//! the document. Everything runs in the caller's task.

mod access;
mod action;
mod address;
mod backend;
mod dialog;
mod feeds;
mod live;
mod meter;
mod pages;
mod parts;
mod past;
mod sampler;
mod server;
mod source;
mod terminal;
mod view;

pub use action::{Action, Verb};
pub use backend::{Backend, Call, Feed, LogSource, Machine, Pulse, Trash, TrashedVolume};
pub use server::Server;
