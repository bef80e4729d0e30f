//! Runs a node's tasks as containers.
//!
//! The agent runs tasks with a [`ContainerExecutor`]. It looks up images in the node's
//! [`image::ImageStore`], plans each container from the task and its image, and lets
//! [`runtime::Runtime`] create it. The name of a container is the ID of its task. Containers keep
//! running while the daemon restarts, and a controller resumes its task from any state.
//!
//! A local container, which has no service, is a task too: see [`types::Task::is_local`].
//!
//! The directory `containers` is in the state directory on disk, and the directory `records` is in
//! the run directory on a tmpfs:
//!
//! ```text
//! containers/<task>/     runtime::Runtime: specification, writable layer, logs, exit status
//! records/<task>.json    image, stop signal and labels of a container
//! ```

// Unit tests include `tests/tasks/machine.rs`, which uses this crate by its name.
#[cfg(test)]
extern crate self as swarm_containers;

mod attended;
mod container_event;
mod container_executor;
mod controller;
mod disk;
mod error;
mod health;
mod health_log;
pub mod inspect;
mod kept_logs;
mod local;
mod local_files;
mod local_keys;
mod local_options;
mod logs;
mod machine;
mod names;
mod node_resources;
mod oom;
mod options;
mod plan;
mod problem;
mod readiness;
mod records;
mod resources;
mod shared;
mod shutdown;
mod sidecars;
mod statistics;
mod turns;
mod usage;
mod volume_tasks;
mod volume_users;

pub use container_event::{container_id, endpoint_id};
pub use container_executor::ContainerExecutor;
pub use disk::Disk;
pub use docker_wire::health::HealthStatus;
pub use error::Error;
pub use kept_logs::KeptLogs;
pub use local_files::ContainerFiles;
pub use local_options::{LinkSettings, LocalOptions, SharedNetwork};
pub use logs::LineFormat;
pub use node_resources::NodeResources;
pub use options::Options;
// Only for Docker's `info`, which lists the devices of the Container Device Interface, and tests.
pub use network::listening;
#[doc(hidden)]
pub use plan::cdi;
pub use plan::{labels as container_labels, share_device, try_plan, whole_command};
pub use shutdown::{ShutdownOptions, stop_for_shutdown};
pub use usage::UsageHistory;
