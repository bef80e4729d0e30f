//! The HTTP proxy of a node: terminates TLS and forwards requests to tasks by host and path.
//!
//! A request passes through the modules `connection`, `answer`, `guard`, `forward` and `exchange`.
//! The main thread talks to the daemon, accepts connections and closes idle ones. The other threads
//! run one async task for each connection, HTTP/2 stream, upgraded connection and shadow copy (a
//! request that is mirrored to a new version). They share a `State`, whose routes and keys are
//! replaced as a whole.

mod access_log;
mod activity;
mod answer;
mod balancer;
mod batch;
mod body;
mod caching;
mod clients;
mod connection;
mod counters;
mod exchange;
mod forward;
mod guard;
mod gzip;
mod hash;
pub mod headers;
pub mod link;
mod login;
mod preamble;
mod privileges;
pub mod process;
mod redirect;
pub mod refusal;
mod relay;
pub mod routes;
mod socket;
mod state;
pub mod target;
mod task;
mod threads;
mod tls;
pub mod trial;
mod upload;
