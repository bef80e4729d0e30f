//! The worker side of a node, which runs tasks.
//!
//! An [`Engine`] runs containers and connects them to networks, [`Images`] stores their images, and
//! a [`VolumeStore`] their data. All of them exist as long as the daemon, because containers,
//! images and volumes outlive its restarts and its membership in a swarm. While the node is in a
//! swarm, a [`Worker`] lets the managers use the engine. The worker has no sockets, directories or
//! clock of its own. Front ends only use the [`worker_api::MachineApi`] of the engine.
//!
//! | async task | spawned by | ends |
//! |---|---|---|
//! | agent: session with the leader, task runners | `worker` | [`Worker::stop`] |
//! | recording the owners of volumes | `worker` | [`Worker::stop`] |
//! | tasks of front ends, such as [`VolumeMoves::run`] | [`Worker::tasks`] | [`Worker::stop`] |
//! | networks: kernel state, DNS, gossip, encryption | `engine` | with the daemon |
//! | freeing disk space | `collector` | with the daemon |
//! | writing images to disk | `images` | with the daemon |
//!
//! If the agent or a front end's task fails, [`Worker::failed`] returns, and the caller restarts
//! the worker. If another task fails, the daemon restarts. Containers keep running in both cases.

mod collector;
mod engine;
mod error;
mod images;
mod moves;
mod volume_owners;
mod worker;

// `swarmd` reaches the components of a worker through these re-exports, some as whole crates.
pub use agent::Options;
pub use agent::{
    Announcement, AnnouncementService, ContainerPermissions, DialError, Files, ManagerDialer,
    NodeEvents, NodeNotice,
};
pub use backup;
pub use containers::{NodeResources, ShutdownOptions, stop_for_shutdown};
pub use engine::{Engine, EngineOptions};
pub use error::Error;
pub use events;
pub use executor::{
    ContainerStatistics, Error as ExecutorError, NetworkStatistics, ProxyStatistics,
    RouteStatistics,
};
pub use host_check;
pub use image_transfer::{ImageTransferService, PeerDialer};
pub use images::Images;
pub use moves::VolumeMoves;
pub use network_services::{
    AddressWatch, BridgeDefaults, Callers, FirewallIntegration, KeyTiming, PortAccess, Wireguard,
    closed_ports, machine_addresses, machine_subnets,
};
pub use registry;
pub use runtime::ProgramSource;
pub use runtime::user_namespace::IdRange;
pub use volume::{PluginOptions, VolumeStore};
pub use worker::Worker;
