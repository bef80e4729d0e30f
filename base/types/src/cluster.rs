//! The cluster object: settings, root CA, shared keys, and the data that was lost with nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use derive_more::Display;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::backup::Backups;
use crate::certificate::AcmeAccount;
use crate::network::{DATA_PATH_PORT_DEFAULT, WIREGUARD_PORT_DEFAULT};
use crate::route::RouteSettings;
use crate::trust::TrustedKey;
use crate::volume_move::VolumeMove;
use crate::{ClusterId, Labels, Meta, NodeId, SecretBytes, Timestamp};

/// Settings and secrets of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Cluster ID, the organization (O) in every certificate.
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    pub root_ca: RootCaState,
    /// Keys that encrypt the managers' state on disk.
    pub lock: ClusterLock,
    /// Removed nodes whose certificates must be refused, each with the time after which its
    /// certificate has expired and the entry can be dropped.
    pub revoked: BTreeMap<NodeId, Timestamp>,
    /// Keys for the gossip protocol between nodes. The first encrypts, and all of them decrypt.
    pub gossip_keys: Vec<SecretBytes>,
    /// Time of the last gossip key rotation.
    pub gossip_keys_at: Timestamp,
    /// Additional join tokens, remote clients and demoted managers.
    pub access: Access,
    /// Key that encrypts secrets in the store; empty until the first secret is created.
    pub content_key: SecretBytes,
    /// The highest level of features that the cluster can use: see [`crate::feature_level`].
    pub feature_level: u32,
    /// Whether it has no way back to the previous release, because this one has created it, or has
    /// finished its upgrade.
    pub is_settled: bool,
    /// Multiplies the timeouts of Raft on slow networks. It is 0, which means 1, until it is set.
    pub timeout_factor: u32,
    /// Volumes of removed nodes, until a user accepts their loss with `swarmctl node abandon`.
    pub lost_volumes: Vec<LostVolume>,
    /// Images whose last copy was on a removed node, oldest first.
    pub lost_images: Vec<LostImage>,
    /// Moves of volumes, oldest first. Each is kept while a node, a task or a client needs it.
    pub volume_moves: Vec<VolumeMove>,
    /// The account with which the leader orders the HTTPS certificates of routes.
    pub acme_account: Option<AcmeAccount>,
    /// `None` until `swarmctl backup setup`.
    pub backups: Option<Backups>,
    pub notifications: Notifications,
}

/// The state of notifications, with which a new leader continues where the previous one has stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notifications {
    /// The keys of the findings that the receiver knows.
    pub announced: BTreeSet<String>,
    /// Those that it knows as errors, with the time of the last message about each.
    pub errors: BTreeMap<String, Timestamp>,
    /// The times of the messages of the last hour.
    pub sent_at: Vec<Timestamp>,
    /// The reason why the last message has not arrived; empty if it has.
    pub failure: String,
}

/// A volume that a service uses and whose node was removed. Its tasks wait, so that none of them
/// starts with a new, empty volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostVolume {
    pub name: String,
    pub node: NodeId,
    /// The last hostname of the node.
    pub hostname: String,
}

/// An image without a registry whose last available copy was on a removed node. It is only recorded
/// so that the errors of tasks can name the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostImage {
    pub digest: String,
    /// The last hostname of the node.
    pub hostname: String,
}

/// The command that lets tasks start without volumes that were lost with a node or its disk.
#[must_use]
pub fn abandon_command(node: NodeId, volumes: &[&str]) -> String {
    format!("swarmctl node abandon {node} {}", volumes.join(" "))
}

/// Advice for users whose node has reconnected without a volume that it had before.
#[must_use]
pub fn missing_volume_remedy(node: &crate::Node, volume: &str) -> String {
    format!(
        "mount its disk and restart swarmd, restore a backup with `swarmctl volume import --node \
         {} --replace {volume} FILE`, or start with a new volume after `{}`",
        node.hostname(),
        abandon_command(node.id, &[volume])
    )
}

/// [`ClusterSpec::replace_after`] in a new cluster. Its first manager sets it, and not `Default`.
pub const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(2);

/// The label of the swarm with its name, which begins each notification.
pub const NAME_LABEL: &str = "swarm.name";

/// Settings that users can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterSpec {
    pub labels: Labels,
    /// Number of tasks to keep per slot, including the running one; negative keeps all.
    pub task_history_limit: i64,
    /// Interval between heartbeats of an agent.
    #[serde(with = "crate::duration")]
    pub heartbeat_period: Duration,
    /// Time without contact after which a node is marked down, and its tasks are given up.
    #[serde(with = "crate::duration")]
    pub disconnect_grace: Duration,
    /// Time without contact after which replacements of a node's tasks already start; `None` waits
    /// until the node is down. In a request, `None` keeps the stored value.
    #[serde(with = "crate::container_spec::optional_nanos")]
    pub replace_after: Option<Duration>,
    /// Number of log entries between Raft snapshots.
    pub snapshot_interval: u64,
    /// Validity period of node certificates.
    #[serde(with = "crate::duration")]
    pub node_cert_expiry: Duration,
    /// Whether the keys of managers are encrypted on disk, so that a restart needs the unlock key.
    #[serde(rename = "AutoLockManagers")]
    pub autolock_managers: bool,
    pub network: ClusterNetworkSpec,
    /// External CAs that sign node certificates instead of the managers.
    #[serde(rename = "ExternalCAs")]
    pub external_cas: Vec<ExternalCa>,
    /// Public keys with which the images of tasks must be signed.
    pub trusted_keys: Vec<TrustedKey>,
    /// Whether `trusted_keys` also apply to local containers and builds. In a request, `None` keeps
    /// the stored value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_local_images: Option<bool>,
    /// Settings of the HTTP proxies and their certificates; `None` means the defaults. In a
    /// request, `None` keeps the stored value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routes: Option<RouteSettings>,
    /// The name of the secret with the URL that receives notifications; empty for none. In a
    /// request, `None` keeps the stored value.
    pub notify_secret: Option<String>,
    /// How long nodes keep the logs of removed tasks; `None` means the default. In a request, `None`
    /// keeps the stored value.
    #[serde(with = "crate::container_spec::optional_nanos")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_retention: Option<Duration>,
    /// The name of the secret with the URL that the leader requests each minute; empty for none. In
    /// a request, `None` keeps the stored value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_secret: Option<String>,
}

impl ClusterSpec {
    /// The settings of a new swarm whose user has chosen none.
    #[must_use]
    pub fn of_new_swarm() -> Self {
        let network = ClusterNetworkSpec { encrypt_all: true, ..ClusterNetworkSpec::default() };
        Self { network, ..Self::default() }
    }

    /// The name that a user has given the swarm.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.labels.get(NAME_LABEL).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// The name of the secret with the URL of the heartbeat, if that is enabled.
    #[must_use]
    pub fn beats_through(&self) -> Option<&str> {
        self.heartbeat_secret.as_deref().filter(|name| !name.is_empty())
    }

    /// The name of the secret with the URL for notifications, if they are enabled.
    #[must_use]
    pub fn notifies_through(&self) -> Option<&str> {
        self.notify_secret.as_deref().filter(|name| !name.is_empty())
    }

    #[must_use]
    pub fn verifies_local_images(&self) -> bool {
        self.verify_local_images == Some(true)
    }
}

impl Default for ClusterSpec {
    /// Swarm's defaults, except for the heartbeat: 1 s instead of 5 s. A node is down after three
    /// missed heartbeats.
    fn default() -> Self {
        Self {
            labels: Labels::new(),
            task_history_limit: 5,
            heartbeat_period: Duration::from_secs(1),
            disconnect_grace: Duration::from_secs(10),
            replace_after: None,
            snapshot_interval: 10_000,
            node_cert_expiry: Duration::from_hours(90 * 24),
            autolock_managers: false,
            network: ClusterNetworkSpec::default(),
            external_cas: vec![],
            trusted_keys: vec![],
            verify_local_images: None,
            notify_secret: None,
            heartbeat_secret: None,
            routes: None,
            log_retention: None,
        }
    }
}

/// Network settings. Only encryption can be turned on later, and its port can change.
///
/// The default is what a stored swarm without these settings has, so it does not encrypt. A new
/// swarm starts from [`ClusterSpec::of_new_swarm`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterNetworkSpec {
    pub pools: Vec<SubnetPool>,
    /// UDP port for VXLAN on every node.
    pub data_path_port: u16,
    /// Whether all overlay networks are encrypted, regardless of their own setting.
    pub encrypt_all: bool,
    /// Whether nodes reach each other through WireGuard, so that workers need no open port. It
    /// requires `encrypt_all`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mesh: bool,
    /// UDP port for WireGuard on every node, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wireguard_port: Option<u16>,
}

impl ClusterNetworkSpec {
    /// The UDP port on which nodes receive WireGuard's packets.
    #[must_use]
    pub fn wireguard_port(&self) -> u16 {
        self.wireguard_port.unwrap_or(WIREGUARD_PORT_DEFAULT)
    }
}

impl Default for ClusterNetworkSpec {
    fn default() -> Self {
        Self {
            pools: vec![],
            data_path_port: DATA_PATH_PORT_DEFAULT,
            encrypt_all: false,
            mesh: false,
            wireguard_port: None,
        }
    }
}

/// An address pool from which subnets are allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SubnetPool {
    pub base: IpNet,
    /// Prefix length of each subnet.
    pub size: u8,
}

/// An external CA that signs node certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExternalCa {
    pub protocol: ExternalCaProtocol,
    /// Signing endpoint, an `https://` URL.
    #[serde(rename = "URL")]
    pub url: String,
    /// Protocol options, such as `profile`.
    pub options: BTreeMap<String, String>,
    /// PEM certificate of the root CA for which it signs; empty means the current one.
    #[serde(rename = "CACert")]
    pub ca_cert_pem: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum ExternalCaProtocol {
    /// JSON over HTTPS, as implemented by `CloudFlare`'s cfssl.
    #[default]
    Cfssl,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid external CA protocol {0:?}: valid values are \"cfssl\"")]
pub struct UnknownProtocol(String);

impl FromStr for ExternalCaProtocol {
    type Err = UnknownProtocol;

    fn from_str(text: &str) -> Result<Self, UnknownProtocol> {
        match text {
            "cfssl" => Ok(Self::Cfssl),
            other => Err(UnknownProtocol(other.to_owned())),
        }
    }
}

/// The unlock key, and counters that make managers rotate their keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterLock {
    /// `SWMKEY-1-...`; empty if autolock is disabled.
    pub unlock_key: String,
    /// Incremented whenever the unlock key is set, rotated or removed. A manager's key file records
    /// the version that it uses.
    pub key_version: u64,
    /// Incremented whenever managers must rotate the keys that encrypt their Raft logs.
    pub data_key_epoch: u64,
}

impl fmt::Debug for ClusterLock {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterLock")
            .field("is_locked", &!self.unlock_key.is_empty())
            .field("key_version", &self.key_version)
            .field("data_key_epoch", &self.data_key_epoch)
            .finish_non_exhaustive()
    }
}

/// Root CA certificate and key, and the permanent join tokens. Users never receive it as a whole.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
// Only the certificate, because logs must never contain keys or tokens.
#[debug("RootCaState {{ cert_pem: {cert_pem:?}, .. }}")]
pub struct RootCaState {
    /// PEM certificate of the root CA. Join tokens contain the digest of exactly these bytes.
    /// During a root rotation nodes also trust its successor: see [`RootCaState::bundle_pem`].
    pub cert_pem: String,
    /// PEM signing key; empty if only an external CA has it.
    pub key_pem: String,
    pub worker_token: String,
    pub manager_token: String,
    pub rotation: Option<RootRotation>,
    /// Cross-signed certificates of previous rotations, oldest first: each contains the key of a
    /// newer root CA, signed by the one before it. A node that was offline during a rotation
    /// follows this chain.
    pub lineage: Vec<String>,
}

impl RootCaState {
    /// PEM certificates of all trusted root CAs: the current one, and the new one of a rotation.
    pub fn bundle_pem(&self) -> String {
        let new_root_pem = self.rotation.as_ref().map_or("", |rotation| &rotation.cert_pem);
        let mut bundle = self.cert_pem.clone();
        if !new_root_pem.is_empty() && !bundle.ends_with('\n') {
            bundle.push('\n');
        }
        bundle + new_root_pem
    }
}

/// A root rotation in progress.
/// `Debug` omits the key.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
pub struct RootRotation {
    /// PEM certificate of the new root CA.
    pub cert_pem: String,
    /// PEM key of the new root CA; empty if only an external CA has it.
    #[debug(skip)]
    pub key_pem: String,
    /// PEM certificate for the new root CA's key, signed by the current root CA. Nodes that trust
    /// only the current one use it to verify certificates issued by the new one.
    #[debug(skip)]
    pub cross_signed_pem: String,
    /// Whether the rotation completes without nodes that are down.
    pub skip_unreachable: bool,
    pub started_at: Timestamp,
}
