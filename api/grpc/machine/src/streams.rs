//! Streams between clients and containers: exec, attach, forwarded ports and copies.

mod attach;
pub(crate) mod exec;
mod exit_code;
mod files;
mod forward;

use worker_api::containers::Containers;

use crate::responder::Responder;
pub use exit_code::ExitCode;

/// Maximum number of responses that wait for the client.
pub(crate) const RESPONSES_MAX: usize = 4;

/// Connects clients to the containers that the API selects.
#[derive(Clone)]
pub(crate) struct Streams {
    pub(crate) api: Containers,
    pub(crate) responder: Responder,
}

impl Streams {
    pub(crate) fn new(api: Containers) -> Self {
        Self { api, responder: Responder::new("container", RESPONSES_MAX) }
    }
}
