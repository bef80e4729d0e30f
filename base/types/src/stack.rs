//! Stacks: the networks, secrets, configs and services that are deployed as one application.

pub mod builds;
pub mod home;
pub mod migrations;
pub mod saving;
pub mod sets;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;
use crate::secret::ContentSpec;
use crate::{
    Config, Meta, Network, NetworkId, NetworkSpec, NodeId, Secret, SecretBytes, ServiceId,
    ServiceSpec, StackId, Timestamp,
};

/// Label that contains the name of the stack, on each of its objects, as in Docker.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Label of a service that contains its image as written in the stack file, as in Docker.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";

/// The meaning that the files of a stack have. Code asks for one of its properties, and not which
/// rules these are, unless it selects, converts or reads the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Rules {
    /// That of `docker stack deploy`.
    #[default]
    Docker,
    /// That of `docker compose up`: what shares a directory runs together, with that directory.
    Compose,
}

/// Defines a method of [`Rules`] for each row `name: Type = Docker's value, Compose's value;`.
macro_rules! properties {
    ($($(#[$doc:meta])+ $name:ident: $type:ty = $docker:expr, $compose:expr;)+) => {
        impl Rules {$(
            $(#[$doc])+
            #[must_use]
            pub const fn $name(self) -> $type {
                match self {
                    Self::Docker => $docker,
                    Self::Compose => $compose,
                }
            }
        )+}
    };
}

properties! {
    /// A task gets health checks as soon as it listens, and not only after their interval.
    probes_once_listening: bool = false, true;
    /// The time that a task has to become healthy. Compose never stops an unhealthy container, so
    /// the health checks of published files often leave no time to create a database.
    start_period_min: Duration = Duration::ZERO, Duration::from_mins(15);
    /// Other services reach a task while it starts, if its service has no healthy one.
    is_reachable_while_starting: bool = false, true;
    /// The only replica has the names of its service in its `/etc/hosts`.
    has_own_names_in_hosts: bool = false, true;
    /// A slot that writes data keeps its addresses, and a service can have fixed ones. The names of
    /// a service with one such slot resolve to them.
    slots_keep_addresses: bool = false, true;
    /// A service that is no job can complete its work, as a migration does. Until it ends, it looks
    /// like a server, so a deployment keeps watching the services that run.
    completes_without_job: bool = false, true;

    /// The paths beside the files are sent, and become volumes.
    sends_paths: bool = false, true;
    /// A mount of the type tmpfs can have any options.
    allows_tmpfs_options: bool = false, true;
    /// Services that share paths, a network namespace or `docker.sock` run, move and are restored
    /// together, and the record of their stack has their node.
    keeps_sharers_together: bool = false, true;
    /// All services of the stack prefer the same node.
    prefers_one_node: bool = false, true;
    /// The members of a [set](sets) prefer different nodes, and not that of their stack.
    spreads_sets: bool = false, true;
    /// A member of a set keeps running while it fails its health check, whose cause is often a peer.
    keeps_unhealthy_members: bool = false, true;

    /// A deployment expects crashes while the other services of the stack start. Many published
    /// files give their database no health check, so it runs while it still creates its files.
    expects_early_crashes: bool = false, true;
    /// The services of a failed [release](crate::deployment::release) return together.
    returns_together: bool = false, true;
    /// The progress of a deployment describes the application as a whole: it omits the steps of each
    /// service from a log, counts those that have completed, and says what runs after a failure.
    summarizes_progress: bool = false, true;
    /// A rollback does not publish a port again that the present version has removed.
    keeps_ports_closed: bool = false, true;
    /// Remedies name `deploy` and `rollback`. Other stacks may come from Docker's clients, which
    /// leave no history to which `rollback` could return.
    is_managed_by_deploy: bool = false, true;
    /// The error about a port for the web that is taken suggests a route.
    suggests_routes: bool = false, true;
}

/// The settings that a task can only have under [`Rules::Compose`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ComposeOptions {
    /// Whether the container's programs can control the node.
    pub privileged: bool,
    /// Whether the container sees the processes of the node.
    pub host_pid: bool,
    /// The *sidecar*: the service of the same stack whose network namespace the container joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_of: Option<String>,
    /// Whether other services join its network namespace. They may be the ones that listen on its
    /// ports, and their routes lead to its address on the ingress network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_sidecar: bool,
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
    /// The last deployment; `None` if the stack is being removed, or was stored without one.
    pub deployment: Option<Deployment>,
    /// Only the previous release reads it. Without it, that lets deployers omit the
    /// [firewall](crate::blocked), so each deployment sets it.
    pub is_firewalled: bool,
    /// Under Compose's rules, the sources of its volumes and writable bind mounts. Bind mounts and
    /// the volumes of paths have a node. The record outlasts the stack while they may have data.
    pub sources: BTreeMap<String, Option<NodeId>>,
    /// The builds of the images that its services have or can return to, the latest one first.
    pub builds: Vec<builds::BuildRecord>,
    pub notes: FileNotes,
    pub home: home::Home,
    pub environment: Environment,
}

/// The state that only staging stacks and previews have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// The stack whose data it has got in a copy, until its job has masked that data.
    pub unmasked: Option<String>,
    /// The digest of the settings that this job and its dependencies had at the last copy.
    pub masking_digest: Option<String>,
    /// The time for which it stays after each deployment.
    pub lifetime: Option<Duration>,
    pub expires_at: Option<Timestamp>,
}

/// The notes of the last deployment's client about its files, for the next deployment. Each number
/// is a [`fingerprint`], so the managers learn no paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileNotes {
    /// The absolute path of the project.
    pub directory: Option<u32>,
    /// The identity of that directory in its file system, which a new name does not change.
    pub inode: Option<u32>,
    /// The name of its Git repository, with the path of the project in it.
    pub repository: Option<u32>,
    /// The warnings about the files, which the next deployment does not repeat.
    pub warnings: BTreeSet<u32>,
    /// The names of the variables that have had a value, which the next deployment must not lack.
    pub variables: BTreeSet<u32>,
    /// The private files that a user has agreed to send, about which no later deployment asks.
    pub consents: BTreeSet<u32>,
}

impl FileNotes {
    /// Maximum size of each set.
    pub const ENTRIES_MAX: usize = 1024;

    /// Drops the entries beyond [`Self::ENTRIES_MAX`].
    pub fn truncate(&mut self) {
        for set in [&mut self.warnings, &mut self.variables, &mut self.consents] {
            *set = set.iter().copied().take(Self::ENTRIES_MAX).collect();
        }
    }
}

/// The 32 bits of FNV-1a, which only have to tell apart the texts of one stack.
#[must_use]
pub fn fingerprint(text: &str) -> u32 {
    let step = |sum: u32, byte: u8| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    text.bytes().fold(0x811c_9dc5, step)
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
