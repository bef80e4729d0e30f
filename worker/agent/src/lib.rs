//! The agent: connects to the managers and runs the node's tasks.
//!
//! - [`Agent::run`] finds the leader ([`leader_discovery`]) and keeps a session with it
//!   ([`session`]), which receives assignments and sends statuses and heartbeats.
//! - A [`task_runner`] per task advances it through its states. It receives the desired state
//!   through a watch channel and reports statuses to the [`outbox`], which keeps the latest status
//!   of each task until a manager has stored it. Task runners do not depend on a session.
//! - Files keep the tasks ([`task_records`]) and the addresses on the cluster's networks
//!   ([`endpoint_store`]) across a restart.
//! - A session also carries container output ([`logs`]), CPU usage ([`load`]), events
//!   ([`event_outbox`], [`audit_backlog`]), settings ([`notice`]), addresses of local containers,
//!   and [`permissions`] for requests such as `exec`.
//! - Without a session, the node learns of new managers through an [`announcement`].
//! - A machine that the leader refuses as a [`copy`] of another one runs no tasks.
//!
//! Containers keep running when the agent stops. The panic of a task runner only restarts this
//! runner; any other panic ends the agent, and the caller of [`Agent::run`] starts a new one.

mod agent;
mod announcement;
mod assignments;
mod audit_backlog;
mod content;
mod copy;
mod endpoint_store;
mod event_outbox;
mod failing_routes;
mod files;
mod images;
mod leader_discovery;
mod load;
mod logs;
mod managers;
mod memory;
mod notice;
mod options;
mod outbox;
mod permissions;
mod routes;
mod session;
mod stop_delay;
mod task_records;
mod task_runner;
mod tasks;

pub use agent::Agent;
pub use announcement::{Announcement, AnnouncementService};
pub use endpoint_store::saved_endpoints;
pub use event_outbox::NodeEvents;
pub use files::Files;
pub use notice::NodeNotice;
pub use options::{DialError, ManagerDialer, Options};
pub use permissions::ContainerPermissions;
pub use task_records::{recorded_task, recorded_tasks};

#[cfg(test)]
mod tests;
