//! Transports container logs from the nodes to users. Runs on the leader.
//!
//! The agent of each node keeps a `Publish` stream open. The broker requests logs from the nodes
//! that run the selected tasks, or from all if removed tasks count too, and merges existing lines in
//! the order of time. Each node may send as many bytes as it has credit for, so a slow reader delays
//! only its own subscription.
//!
//! | spawned task | module | ends |
//! |---|---|---|
//! | requests logs of newly assigned tasks | [`LogBroker::run`] | on shutdown |
//! | one per `Publish` stream | `service` | with the stream or `run` |

mod broker;
mod hub;
mod locate;
mod service;
mod subscriber;
mod subscription;

pub use broker::{Error, LogBroker, Options};
pub use subscription::Subscription;

#[cfg(test)]
mod tests;
