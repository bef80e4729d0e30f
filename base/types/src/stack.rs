//! Stacks: the networks, secrets, configs and services that are deployed as one application.

pub mod volumes;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;
use crate::secret::ContentSpec;
use crate::{
    Config, Meta, Network, NetworkId, NetworkSpec, NodeId, Secret, SecretBytes, ServiceId,
    ServiceSpec, StackId,
};

/// Label that contains the name of the stack, on each of its objects, as in Docker.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Label of a service that contains its image as written in the stack file, as in Docker.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";

/// The meaning that the files of a stack have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rules {
    /// That of `docker stack deploy`.
    #[default]
    Docker,
    /// That of `docker compose up`: what shares a directory runs together, with that directory.
    Compose,
}

impl std::fmt::Display for Rules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Docker => "docker",
            Self::Compose => "compose",
        })
    }
}

/// The settings that a task can only have under [`Rules::Compose`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ComposeOptions {
    /// Whether the container's programs can control the node.
    pub privileged: bool,
    /// Whether the container sees the processes of the node.
    pub host_pid: bool,
}

/// An application as its compose files describe it. All lists have the order of the files.
///
/// Names include the stack, such as `shop_db`. Services refer to networks, secrets and configs by
/// name, whether or not these belong to the stack. A reference to a secret or config therefore has
/// the ID `SecretId::MIN` or `ConfigId::MIN`, and the version 0, which means the newest one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackSpec {
    pub name: String,
    pub networks: Vec<NetworkSpec>,
    pub secrets: Vec<StackContent>,
    pub configs: Vec<StackContent>,
    pub services: Vec<ServiceSpec>,
}

/// A secret or config of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackContent {
    pub spec: ContentSpec,
    /// `None` if a driver provides it. In a request, a secret's data is encrypted for the managers.
    pub data: Option<SecretBytes>,
}

/// The state of a stack in addition to its objects: how to undo its last deployment.
#[derive(Clone, Debug, PartialEq)]
pub struct Stack {
    pub id: StackId,
    pub meta: Meta,
    pub name: String,
    /// The objects before the last deployment; `None` if there were none.
    pub previous: Option<StackObjects>,
    /// Networks that no longer belong to the stack, and are removed as soon as no task uses them.
    pub leaving: Vec<NetworkId>,
    /// The last deployment; `None` if the stack is being removed, or an older daemon has stored it.
    pub deployment: Option<Deployment>,
    /// Whether deployers must [block destinations](crate::blocked) for its containers. False for a
    /// stack that an older daemon has created, until one of its services blocks any.
    pub is_firewalled: bool,
    /// Under Compose's rules, the sources of its volumes and writable bind mounts. Bind mounts and
    /// the volumes of paths have a node. The record outlasts the stack while they may have data.
    pub sources: BTreeMap<String, Option<NodeId>>,
}

/// The objects of a stack before a deployment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackObjects {
    pub networks: Vec<Network>,
    /// Only the secrets that the deployment has removed keep their data; the store has the others'.
    pub secrets: Vec<Secret>,
    /// As for secrets, only removed configs have their data here.
    pub configs: Vec<Config>,
    pub services: Vec<ServiceSpec>,
    /// The registry credentials of those services that had some.
    pub credentials: Vec<ServiceCredentials>,
    /// IDs of the networks, secrets, configs and services that the deployment removes. If one of
    /// them still exists, the deployment was interrupted.
    pub removed: Vec<String>,
}

/// The credentials of a service for the registry of its image.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceCredentials {
    pub service_name: String,
    /// The service's ID at that time, which decryption needs as associated data (AEAD).
    pub service_id: ServiceId,
    /// The credentials, encrypted with the cluster's key for secrets (`Cluster::content_key`).
    pub sealed: SecretBytes,
}
