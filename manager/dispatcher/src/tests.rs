//! The dispatcher over in-memory gRPC connections, with scripted agents.

mod boots;
mod checks;
mod container_requests;
pub(crate) mod contents;
pub(crate) mod fixture;
mod liveness;
mod reports;
mod routes;
mod sessions;
mod stops;
