//! The daemon: options, sockets, joining, role changes, shutdown.
//!
//! [`Daemon`] owns the directories, the local socket and at most one `NodeHandle`, this machine's
//! node in a swarm. The node owns its agent and, while it is a manager, a `RunningManager`.
//!
//! If the task of the local socket or of Docker's API fails, the daemon exits, and systemd starts
//! it again. The node restarts a failed manager.
//!
//! | spawned task | module | ends |
//! |---|---|---|
//! | gRPC server on the local socket | `local_socket` | [`Daemon::shutdown`] |
//! | Docker's API | `docker_api` | [`Daemon::shutdown`] |
//! | node: certificate, role, leaving | `node::actor` | leaving, removal, shutdown |
//! | worker: agent and image transfers | `node::actor` | with the node |
//! | monitoring endpoint | `monitoring` | [`Daemon::shutdown`] |
//! | manager, its listener, key rotation | `node::running_manager` | demotion, or with the node |

mod access;
pub mod address;
mod backups;
mod daemon;
mod docker_api;
mod environment;
mod error;
mod events;
mod expiry;
mod local_socket;
mod local_status;
mod logging;
mod maintenance;
mod membership;
pub mod monitoring;
mod node;
mod options;
mod peers;
mod process;
mod router;
pub mod state_dir;

pub use access::authorize;
pub use access::socket_group;
pub use address::list::OwnAddresses;
pub use daemon::Daemon;
pub use error::Error;
pub use local_status::{LocalNodeState, LocalNodeStatus, NodeMembership};
pub use logging::levels::LogLevels;
pub use logging::output::LogOutput;
pub use logging::recent::RecentLog;
pub use maintenance::check_upgrade;
pub use membership::{Init, Initialized, Join};
pub use options::config_file;
pub use options::{
    ContainerOptions, EngineChoice, KEY_PERIOD_DEFAULT, Options, RUN_DIR_DEFAULT, RaftTiming,
    SOCKET_DEFAULT, STATE_DIR_DEFAULT,
};
pub use process::harden;
pub use process::memory;
pub use process::service_manager;
pub use worker::NodeResources;
