//! Shared types of the cluster: IDs, specs, objects and task states. No I/O, no async, no protobuf.
//!
//! A type belongs here if several crates use it. JSON field names are those of Docker's API, so
//! that existing `--format` templates and scripts work.

pub mod access;
pub mod activity;
pub mod address_conflict;
pub mod autoscale;
pub mod backup;
pub mod bandwidth;
pub mod blocked;
pub mod certificate;
pub mod change_plan;
pub mod cluster;
pub mod constraint;
pub mod container_request;
pub mod container_spec;
pub mod cpus;
pub mod dependency;
pub mod deployer;
pub mod deployment;
pub mod docker_names;
pub mod duration;
pub mod endpoint_table;
pub mod escape;
pub mod event;
pub mod feature_level;
pub mod filter;
pub mod fitness;
mod format_version;
pub mod host_check;
pub mod id;
pub mod image;
pub mod image_copies;
pub mod image_tag;
pub mod local;
pub mod log_driver;
pub mod login;
pub mod logs;
pub mod memory;
pub mod missing;
pub mod network;
pub mod network_check;
pub mod node;
pub mod one_off;
pub mod platform;
pub mod preference;
pub mod program_output;
pub mod rebalance;
pub mod reboot;
pub mod resources;
pub mod risk;
pub mod route;
pub mod schedule;
pub mod seccomp;
pub mod secret;
pub mod secret_bytes;
pub mod service;
pub mod similar;
pub mod size;
pub mod stack;
pub mod system;
pub mod task;
pub mod task_key;
pub mod task_state;
pub mod testing; // Not `cfg(test)`, because the tests of other crates use it.
pub mod text;
pub mod text_file;
pub mod timestamp;
pub mod trace;
pub mod trial;
pub mod trust;
pub mod update;
pub mod volume;
pub mod volume_layout;
pub mod volume_move;
pub mod volume_owner;
pub mod volume_view;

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
    /// The first version; zero if an earlier release has stored the object. Not in Docker's JSON.
    #[serde(skip)]
    pub created_version: Version,
}

impl Meta {
    /// The key that sorts objects from the oldest to the newest, even if a clock was wrong. The time
    /// only orders the objects of earlier releases, which are older than all others.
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
