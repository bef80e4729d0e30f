//! The dispatcher: sends assignments to the nodes and stores their reports. Runs on the leader.
//!
//! | spawned task | module | ends |
//! |---|---|---|
//! | forwards commits to sessions, expires nodes, marks tasks as orphaned | [`Dispatcher::run`] | on shutdown |
//! | plans copies of images | `image_copies` | with `run` |
//! | combines statuses into transactions | `writer` | with `run` |
//! | combines events of nodes | [`event_log::EventWriter`] | with `run` |
//! | calls a secret driver for a task | `fetch` | with the response or the session |
//! | waits until nodes have removed stopping tasks | `stops` | with their confirmations, a time limit or the session |
//! | one per session | `session` | with its stream, a newer session, expiry or `run` |
//!
//! A panic in the call of a secret driver is a failed call. Any other panic in a session ends that
//! session, and its node registers again. The panics of the other tasks continue in `run`.
//!
//! Writes use a bounded queue. A commit only notes in the mailbox of a session which objects have
//! changed; the session then reads their current state.

mod absences;
mod assignments;
mod audiences;
mod check_networks;
mod container_requests;
mod content;
mod copies;
mod copy_plan;
mod description;
mod description_writer;
mod dispatcher;
mod endpoints;
mod failing_routes;
mod failure_detector;
mod fetch;
mod image_copies;
mod image_sources;
mod image_use;
mod images;
mod isolation;
mod leadership;
mod liveness;
mod loads;
mod local_containers;
mod mailbox;
mod network_check;
mod node_events;
mod node_notice;
mod options;
mod orphans;
mod outgoing;
mod reboots;
mod reports;
mod route_keys;
mod secret_driver;
mod service;
mod session;
mod stops;
mod traces;
mod volume_owners;
mod wireguard_keys;
mod writer;

pub use dispatcher::Dispatcher;
pub use node_notice::move_orders;
pub use options::{Answers, LeaderAddr, Options};
pub use secret_driver::SecretDrivers;
pub use volume_owners::volume_owners;

#[cfg(test)]
mod tests;
