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
//! | manager, its listener, key rotation | `running_manager` | demotion, or with the node |

pub mod address;
mod address_change;
mod address_list;
mod address_pools;
mod advertise;
mod audit;
pub mod authorize;
mod backup_images;
mod backups;
mod certificate;
mod closed_ports;
pub mod config_file;
mod control_proxy;
mod daemon;
mod debug_info;
mod dialer;
mod disk;
mod docker_api;
mod environment;
mod error;
mod events;
pub mod harden;
mod health;
mod interfaces;
mod internet;
mod key_rotator;
mod leave;
mod local_socket;
mod local_status;
mod log_levels;
mod log_output;
pub mod machine_identity;
mod maintenance;
mod manager_choice;
mod membership;
pub mod memory;
pub mod monitoring;
mod nat;
mod node;
mod options;
mod peers;
mod readdress;
mod recent_log;
mod recovery;
mod router;
mod rpcs;
mod running_manager;
pub mod service_manager;
pub mod socket_group;
mod state_backup;
pub mod state_dir;
mod watchdog;
mod wireguard_port;

pub use address_list::OwnAddresses;
pub use daemon::Daemon;
pub use error::Error;
pub use local_status::{LocalNodeState, LocalNodeStatus, NodeMembership};
pub use log_levels::LogLevels;
pub use log_output::LogOutput;
pub use membership::{Init, Initialized, Join};
pub use options::{
    EngineChoice, KEY_PERIOD_DEFAULT, Options, RUN_DIR_DEFAULT, RaftTiming, SOCKET_DEFAULT,
    STATE_DIR_DEFAULT,
};
pub use recent_log::RecentLog;
pub use worker::NodeResources;
