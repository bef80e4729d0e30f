//! Control API: validation, defaults, views and changes for the requests of users.
//!
//! [`ControlApi`] uses only the types of the `types` crate and is independent of the transport. The
//! front ends in `api/` call it on behalf of a [`Caller`](transport::authorize::Caller), and
//! results contain only what this caller may see. Reads use the store of this manager, after
//! [`ControlApi::catch_up`]. Writes begin with [`ControlApi::catch_up_for_write`]. They are validated
//! against this store, proposed to the Raft group with the versions that they read, and checked again
//! when they are applied. Therefore, every manager can handle them.

mod api;
mod archives;
mod backup;
mod client;
mod cluster;
mod config;
mod container;
mod content;
mod current;
mod deployer;
mod error;
mod event_access;
mod events;
mod feature_level;
mod filter;
mod history;
mod image;
mod job;
mod join_token;
mod key;
mod leader;
mod logs;
mod migration;
mod names;
mod network;
mod node;
mod notify;
mod plan;
mod reader;
mod registry_login;
mod risks;
mod root;
mod route;
mod secret;
mod service;
mod stack;
mod status;
mod stops;
mod task;
pub mod validate;
mod volume_move;

pub use api::{ControlApi, OwnImages};
pub use backup::{BackupSetup, RestoreEffects, RestoreService, Restoring};
pub use client::{ClientView, IssuedClient, NewClient};
pub use cluster::{ClusterUpdate, ClusterView, RootRotationView};
pub use container::{ContainerNode, ContainerTarget};
pub use content::{ContentChanged, UpdateContent};
pub use current::Unconfirmed;
pub use error::{Error, ObjectProblem};
pub use event_access::watch_as;
pub use event_log::{Batch, EventStream};
pub use image::{ImageOptions, ImageSource};
pub use job::JobView;
pub use join_token::{JoinTokenView, NewJoinToken};
pub use leader::{LeaderRequests, LogStream};
pub use network::{
    ConnectOptions, CreatedNetwork, NetworkDetails, NetworkPeer, NetworkService, NetworkTask,
    NetworkView, SubnetUsage,
};
pub use node::{DrainOrder, DrainedVolumes, NodeList, NodeView};
pub use notify::Notifier;
pub use registry_login::RegistryView;
pub use root::RotateRoot;
pub use route::route_list;
pub use service::{
    PlannedMove, RebalancePlan, RunCommand, ServiceChanged, ServiceProgress, ServiceView,
    ServiceWatch, StackProgress, StackWatch, UpdateService, UpdateTo,
};
pub use stack::{
    DeployStack, OutdatedImage, ResolveImages, ReturnData, RollbackGoal, SavingRequest,
    StackMovePlan, StackRules, StackStopper,
};
pub use status::{MembershipStatus, RaftMember};
pub use stops::Stopping;
pub use validate::Invalid;
pub use volume_move::VolumeMoveView;

#[cfg(test)]
mod testing;
