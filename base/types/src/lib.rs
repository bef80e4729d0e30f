//! Shared types of the cluster: IDs, specs, objects and task states. No I/O, no async, no protobuf.
//!
//! A type belongs here if several crates use it. JSON field names are those of Docker's API, so
//! that existing `--format` templates and scripts work.

pub mod access;
pub mod activity;
pub mod backup;
pub mod change_plan;
pub mod cluster;
pub mod container_request;
pub mod container_spec;
pub mod deployer;
pub mod deployment;
pub mod docker_names;
pub mod event;
pub mod feature_level;
pub mod filter;
pub mod finding;
mod format_version;
pub mod hidden;
pub mod id;
pub mod image;
pub mod local;
pub mod log_driver;
pub mod logs;
pub mod missing;
pub mod network;
pub mod node;
pub mod risk;
pub mod route;
pub mod secret;
pub mod service;
pub mod stack;
pub mod system;
pub mod task;
pub mod testing; // Not `cfg(test)`, because the tests of other crates use it.
pub mod text;
pub mod timestamp;
pub mod trace;
pub mod volume;

// The modules of a subject share its folder, and other crates name them from here.
pub use container_spec::seccomp;
pub use image::{copies as image_copies, login, platform, tag as image_tag, trust};
pub use network::{address_conflict, bandwidth, blocked, check as network_check, endpoint_table};
pub use node::{drain, fitness, host_check, memory, reboot, resources, usage};
pub use route::certificate;
pub use secret::bytes as secret_bytes;
pub use service::{
    autoscale, constraint, dependency, one_off, preference, rebalance, schedule, trial, update,
};
pub use task::{key as task_key, state as task_state};
pub use text::{cpus, duration, escape, file as text_file, program_output, similar, size};
pub use volume::{
    layout as volume_layout, moves as volume_move, owner as volume_owner, trash as volume_trash,
    view as volume_view,
};

pub use activity::Activity;
pub use certificate::Certificate;
pub use change_plan::ChangePlan;
pub use cluster::{Cluster, ClusterSpec};
pub use container_request::ContainerRequest;
pub use container_spec::ContainerSpec;
pub use event::{Author, Event, EventFilter, EventIndex, EventKind, EventQuery};
pub use feature_level::FEATURE_LEVEL;
pub use format_version::FormatVersion;
pub use id::{
    CertificateId, ClientId, ClusterId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, StackId,
    TaskId,
};
pub use log_driver::LogDriver;
pub use network::{Network, NetworkSpec};
pub use node::{Node, NodeRole, NodeSpec};
pub use platform::Platform;
pub use schedule::Schedule;
pub use secret::{Config, ConfigSpec, Secret, SecretSpec};
pub use secret_bytes::SecretBytes;
pub use service::{Service, ServiceSpec};
pub use stack::{Stack, StackSpec};
pub use system::System;
pub use task::{Task, TaskSpec, TaskStatus};
pub use task_state::TaskState;
pub use text::Text;
pub use timestamp::Timestamp;
pub use trace::TraceContext;

use serde::{Deserialize, Serialize};

/// The store index at which an object last changed. Zero means that it is not stored yet.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "PascalCase")]
pub struct Version {
    /// Raft log index of the transaction that last wrote the object.
    pub index: u64,
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.index.fmt(f)
    }
}

/// Metadata of every stored object, written only by the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    pub version: Version,
    /// Creation time, by the clock of the manager that proposed it.
    pub created_at: Timestamp,
    /// Time of the last change, by the clock of the manager that proposed it.
    pub updated_at: Timestamp,
    /// The first version; zero if the object was stored without it. Not in Docker's JSON.
    #[serde(skip)]
    pub created_version: Version,
}

impl Meta {
    /// The key that sorts objects from the oldest to the newest, even if a clock was wrong. The time
    /// only orders the objects without a first version, which are older than all others.
    #[must_use]
    pub fn creation(&self) -> (Version, Timestamp) {
        (self.created_version, self.created_at)
    }
}

/// User-defined labels, sorted by key, which keeps listings stable.
pub type Labels = std::collections::BTreeMap<String, String>;

/// Whether a value equals its default, so that serde's `skip_serializing_if` can omit it.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
