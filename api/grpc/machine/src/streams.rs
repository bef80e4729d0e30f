//! Streams between clients and containers: exec, attach, forwarded ports and copies.

pub(crate) mod attach;
pub(crate) mod exec;
mod exit_code;
pub(crate) mod files;
pub(crate) mod forward;

use proto::CONTAINER_KEY;
use tonic::{Request, Status};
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

/// The name, ID or ID prefix of the container that the request's metadata selects.
pub(crate) fn selected_key<T>(request: &Request<T>) -> Result<String, Status> {
    let key = request.metadata().get(CONTAINER_KEY).and_then(|key| key.to_str().ok());
    let missing =
        || Status::invalid_argument(format!("the header {CONTAINER_KEY} must select a container"));
    key.map(str::to_owned).ok_or_else(missing)
}
