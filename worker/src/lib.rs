//! The worker side of a node, which runs tasks.
//!
//! An [`Engine`] runs containers on the machine and connects them, [`Images`] stores their images,
//! and a [`VolumeStore`] their data. All of them exist as long as the daemon, because containers, images
//! and volumes outlive its restarts and its membership in a swarm. While the node is in a swarm, a [`Worker`] lets the managers use the engine.
//! It has no sockets, directories or clock of its own.
//!
//! | spawned task | module | ends |
//! |---|---|---|
//! | agent: session with the leader, task runners | `worker` | [`Worker::stop`] |
//! | tasks of front ends, such as a listener | [`Worker::tasks`] | [`Worker::stop`] |
//! | networks: kernel state, DNS, gossip, encryption | `engine` | with the daemon |
//! | writing images to disk | `images` | with the daemon |
//!
//! If one of the first two fails, [`Worker::failed`] returns, and the caller starts the worker again.
//! The others are part of the daemon, which restarts. Containers keep running in both cases.

mod build_service;
mod containers;
mod engine;
mod error;
mod image_service;
mod image_signatures;
mod image_use;
mod images;
mod local_service;
mod networks_service;
mod node_images;
mod volume_service;
mod worker;

pub use ::containers::{NodeResources, inspect};
pub use agent::{
    Announcement, AnnouncementService, ContainerPermissions, DialError, Files, ManagerDialer,
    NodeEvents, NodeNotice,
};
pub use build_service::BuildsService;
pub use builder;
pub use containers::{ContainersService, ExitCode, FoundContainer, TasksOnly};
pub use engine::{Engine, EngineOptions};
pub use error::Error;
pub use events;
pub use executor::{ContainerStatistics, Error as ExecutorError, NetworkStatistics};
pub use host_check;
pub use image;
pub use image_service::ImagesService;
pub use image_transfer::{ImageTransferService, PeerDialer};
pub use images::Images;
pub use local::{self, container_id};
pub use local_service::LocalContainersService;
pub use network_services::{
    KeyTiming, LocalNetwork, LocalNetworkError, Networks, Wireguard, machine_subnets,
};
pub use networks_service::NetworksService;
pub use node_images::{ImageList, ListedImage, NodeImages, PulledImage, PushedImage, PushedLayer};
pub use registry;
pub use runtime::ProgramSource;
pub use runtime::user_namespace::IdRange;
pub use volume::{self, PluginOptions, VolumeStore};
pub use volume_service::VolumesService;
pub use worker::{Parts, Worker};
