//! Nodes of the cluster. Serde only writes the view of `inspect`: the store uses protobuf, in which
//! an absent value is zero or an empty text, and can include fields with `serde(skip)`.

pub mod drain;
pub mod fitness;
pub mod host_check;
pub mod memory;
pub mod reboot;
pub mod resources;
pub mod usage;

use std::net::{IpAddr, SocketAddr};

use derive_more::Display;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use self::drain::Drain;
use self::fitness::{CgroupController, DiskState};
use self::resources::Resources;
use crate::image_tag::{NodeTag, Visibility};
use crate::volume_layout::{Layout, UsedPath};
use crate::volume_move::MoveReport;
use crate::{Labels, Meta, NodeId, Platform, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    /// Node ID, the common name (CN) in its certificate.
    #[serde(rename = "ID")]
    pub id: NodeId,
    #[serde(flatten)]
    pub meta: Meta,
    pub spec: NodeSpec,
    /// Role in its current certificate.
    #[serde(rename = "ObservedRole")]
    pub role: NodeRole,
    /// Properties reported by the agent; `None` before its first registration.
    pub description: Option<NodeDescription>,
    pub status: NodeStatus,
    /// Raft membership, if the node is a manager.
    pub manager_status: Option<ManagerStatus>,
    /// Unique number that determines its MAC address on the ingress network; 0 until allocated.
    pub network_index: u32,
    #[serde(skip)]
    pub certificate: NodeCertificate,
    /// The present or latest drain or reboot that `swarmctl` has requested.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

impl Node {
    /// The images that the node has reported.
    #[must_use]
    pub fn images(&self) -> &[NodeImage] {
        self.description.as_ref().map_or(&[], |description| &description.images)
    }

    /// Whether the node may have more images than it can report.
    #[must_use]
    pub fn may_have_unlisted_images(&self) -> bool {
        self.images().len() >= NODE_IMAGES_MAX
    }

    /// A worker that has not registered yet.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            meta: Meta::default(),
            spec: NodeSpec::default(),
            role: NodeRole::Worker,
            description: None,
            status: NodeStatus::default(),
            manager_status: None,
            network_index: 0,
            certificate: NodeCertificate::default(),
            drain: None,
        }
    }

    /// See [`NodeDescription::used_paths`].
    #[must_use]
    pub fn used_paths(&self) -> &[UsedPath] {
        self.description.as_ref().map_or(&[], |description| &description.used_paths)
    }

    /// See [`NodeDescription::missing_volumes`].
    #[must_use]
    pub fn missing_volumes(&self) -> &[String] {
        self.description.as_ref().map_or(&[], |description| &description.missing_volumes)
    }

    /// The address that a manager advertises to other nodes; `None` for a worker.
    #[must_use]
    pub fn advertised_ip(&self) -> Option<IpAddr> {
        let addr = &self.manager_status.as_ref()?.addr;
        Some(addr.parse::<SocketAddr>().ok()?.ip())
    }

    /// The addresses in a manager's list, apart from the advertised one. A worker has none.
    pub fn other_manager_addrs(&self) -> impl Iterator<Item = SocketAddr> {
        let manager = self.manager_status.as_ref();
        let advertised = manager.and_then(|manager| manager.addr.parse::<SocketAddr>().ok());
        let description = manager.and(self.description.as_ref());
        let listed = description.into_iter().flat_map(|known| &known.network.listed_addrs);
        listed.copied().take(LISTED_ADDRS_MAX).filter(move |addr| Some(*addr) != advertised)
    }

    /// All addresses of a manager as `ip:port`, the advertised one first. A worker has none.
    #[must_use]
    pub fn manager_addresses(&self) -> Vec<String> {
        let advertised = self.manager_status.iter().map(|manager| manager.addr.clone());
        let others = self.other_manager_addrs().map(|addr| addr.to_string());
        advertised.filter(|addr| !addr.is_empty()).chain(others).collect()
    }

    /// The public addresses in a manager's list, the advertised one first. They can belong to a NAT.
    pub fn public_manager_ips(&self) -> impl Iterator<Item = IpAddr> {
        let others = self.other_manager_addrs().map(|addr| addr.ip());
        self.advertised_ip().into_iter().chain(others).filter(|address| is_public(*address))
    }

    /// The address that it uses in the swarm, and then its public ones.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let networks = self.description.iter().map(|description| &description.network);
        let public = networks.flat_map(|network| &network.public_addresses);
        self.status.addr.into_iter().chain(public.copied()).chain(self.public_manager_ips())
    }

    /// The address for its A record. A public one is preferred, because nodes often communicate in
    /// a private network that outside clients do not reach.
    #[must_use]
    pub fn address_for_clients(&self) -> Option<IpAddr> {
        let public = self.addresses().find(|address| address.is_ipv4() && is_public(*address));
        public.or(self.status.addr)
    }

    /// The version of its daemon; empty if none was reported yet.
    #[must_use]
    pub fn engine_version(&self) -> &str {
        self.description.as_ref().map_or("", |description| &description.engine_version)
    }

    /// The hostname, or the node ID if no hostname was reported yet.
    pub fn hostname(&self) -> String {
        self.description
            .as_ref()
            .map_or_else(|| self.id.to_string(), |description| description.hostname.clone())
    }

    /// Whether its agent has ever opened a session. A node exists before that, as soon as it joins.
    #[must_use]
    pub fn has_registered(&self) -> bool {
        self.description.is_some()
    }
}

/// State of a node's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeCertificate {
    /// Digests of the public keys that identify the node: the key in its current certificate, and
    /// the key with which it requested that certificate, in case the response was lost. With either
    /// key, the node can replace an expired certificate.
    pub keys: Vec<KeyDigest>,
    /// Whether the node must renew immediately, because the root CA is being replaced.
    pub renew_now: bool,
}

/// SHA-256 digest of a certificate's public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug, Display)]
#[debug("KeyDigest({self})")]
#[display("{}", hex::encode(self.0))]
pub struct KeyDigest(pub [u8; 32]);

/// Settings of a node that the user requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeSpec {
    /// A name that Docker's clients can store. Commands and constraints use the hostname.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Labels for placement constraints and preferences.
    pub labels: Labels,
    pub role: NodeRole,
    pub availability: Availability,
}

/// Every node can run tasks; a worker does nothing else.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    #[default]
    Worker,
    /// Also participates in Raft and serves API requests.
    Manager,
}

impl std::fmt::Display for NodeRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        })
    }
}

/// Whether a node accepts new tasks (`Active`), only keeps its tasks, or gives them up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Availability {
    #[default]
    Active,
    /// Keeps its tasks but accepts no new ones.
    Pause,
    /// Runs no tasks: existing ones are rescheduled.
    Drain,
}

/// Properties that an agent reports about its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeDescription {
    /// Hostname; not necessarily unique.
    pub hostname: String,
    pub platform: Platform,
    pub resources: Resources,
    /// Version of the daemon.
    pub engine_version: String,
    /// Labels from the daemon's command line.
    pub engine_labels: Labels,
    pub network: NodeNetwork,
    #[serde(rename = "TLSInfo", skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsInfo>,
    /// Images on the node, at most [`NODE_IMAGES_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<NodeImage>,
    /// Volumes on the node, at most [`NODE_VOLUMES_MAX`]. They determine where tasks can run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<NodeVolume>,
    /// Drivers of volumes, including `local`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_drivers: Vec<String>,
    /// The volumes that users have removed most recently, so that managers do not count them as
    /// missing. Only the node sets this field, and managers do not store it.
    #[serde(skip)]
    pub removed_volumes: Vec<String>,
    /// Those of the removed volumes whose data a user has given up by name, which a prune does not.
    #[serde(skip)]
    pub given_up_volumes: Vec<String>,
    /// The volumes that a prune has moved to the trash, and that the node has not created again.
    #[serde(skip)]
    pub pruned_volumes: Vec<String>,
    /// The mount points of network file systems, whose files other nodes can have too.
    #[serde(skip)]
    pub shared_paths: Vec<String>,
    /// Volumes that the node no longer reports although no user removed them. Set by managers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_volumes: Vec<String>,
    /// The slots and layouts of volumes that are missing, or that a move has locked. Set by managers.
    #[serde(skip)]
    pub unlisted_volumes: Vec<NodeVolume>,
    /// Progress of the volume moves in which the node takes part.
    #[serde(skip)]
    pub volume_moves: Vec<MoveReport>,
    /// Highest feature level that the daemon supports.
    pub feature_level: u32,
    /// Whether its default log driver keeps no local logs, so that `service logs` shows nothing.
    pub has_unreadable_logs: bool,
    #[serde(skip)]
    pub disk: DiskState,
    /// Whether its disk will soon be nearly full. This only informs users.
    #[serde(skip)]
    pub is_disk_filling: bool,
    /// The controllers that its kernel lacks or has disabled.
    #[serde(skip)]
    pub missing_controllers: Vec<CgroupController>,
    /// The bind mounts in which services have stored data, the latest first. Set by managers.
    #[serde(skip)]
    pub used_paths: Vec<UsedPath>,
}

/// Maximum number of images that a node reports.
pub const NODE_IMAGES_MAX: usize = 256;

/// Maximum number of volumes that a node reports.
pub const NODE_VOLUMES_MAX: usize = 512;

/// Maximum number of addresses that a node reports.
pub const ADDRESSES_MAX: usize = 256;

/// Maximum number of addresses in the list of a manager.
pub const LISTED_ADDRS_MAX: usize = 8;

/// Maximum number of public addresses that a node reports.
pub const PUBLIC_ADDRESSES_MAX: usize = 16;

/// Maximum number of subnets that a node reports.
pub const MACHINE_SUBNETS_MAX: usize = 256;

/// Whether an address is routed on the internet. The ranges for documentation count as public.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // 0.0.0.0/8, 127.0.0.0/8 (loopback), everything from 224.0.0.0 (multicast and
            // reserved), and 100.64.0.0/10, which carrier-grade NAT and Tailscale use.
            let is_reserved =
                matches!(address.octets(), [0 | 127 | 224.., ..] | [100, 64..128, ..]);
            !(is_reserved || address.is_private() || address.is_link_local())
        }
        // Global unicast: 2000::/3.
        IpAddr::V6(address) => (0x2000..0x4000).contains(&address.segments()[0]),
    }
}

/// A volume on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeVolume {
    pub name: String,
    /// Whether other nodes reach the same data.
    pub is_shared: bool,
    /// Whether its files end with each container. Such a volume ties no task to its node, so it also
    /// counts as shared.
    #[serde(skip)]
    pub is_tmpfs: bool,
    /// Time at which a user restored it from an archive; zero if it was not restored.
    #[serde(skip)]
    pub imported_at: Timestamp,
    /// Whether a local container may be writing to it.
    #[serde(skip)]
    pub has_local_writer: bool,
    /// The slots that have last used it. The leader sets them, and they outlast their tasks.
    #[serde(skip)]
    pub slots: Vec<SlotName>,
    /// How the services of these slots have last mounted it for writing. The leader sets this, too.
    #[serde(skip)]
    pub layouts: Vec<Layout>,
}

/// A slot such as `db.1`. It stays the same when its service is removed and created again.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotName {
    pub slot: u64,
    pub service: String,
}

/// An image on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeImage {
    /// Image ID; empty in a description that was stored before nodes reported it.
    #[serde(rename = "ID")]
    pub id: String,
    /// Complete names, such as `docker.io/library/web:1`.
    pub names: Vec<String>,
    /// SHA-256 digests of the indexes and the manifest, outermost first.
    pub digests: Vec<String>,
    /// Number of signatures that the node has for it.
    pub signatures: u32,
    /// The names whose origin the node knows, in the order of `names`.
    #[serde(skip)]
    pub tags: Vec<NodeTag>,
    /// The creation time in its configuration; zero if unknown.
    #[serde(skip)]
    pub created: Timestamp,
    #[serde(skip)]
    pub visibility: Visibility,
    /// The paths that it declares with `VOLUME`.
    #[serde(skip)]
    pub volumes: Vec<String>,
    /// See [`crate::volume_layout::data_variables`].
    #[serde(skip)]
    pub data_variables: Vec<String>,
}

impl NodeImage {
    /// Each name, with its origin if the node knows it.
    pub fn names_with_origin(&self) -> impl Iterator<Item = (&str, Option<&NodeTag>)> {
        (0..).zip(&self.names).map(|(position, name)| {
            let found = self.tags.binary_search_by_key(&position, |tag| tag.position);
            (name.as_str(), found.ok().map(|index| &self.tags[index]))
        })
    }
}

/// Addresses and keys of a node for the traffic of containers, and the subnets of its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeNetwork {
    /// Addresses for VXLAN and WireGuard packets; at most one per address family.
    pub data_path: Vec<IpAddr>,
    /// WireGuard public keys; the first is the preferred one.
    pub wireguard_keys: Vec<[u8; 32]>,
    /// Subnets that the machine uses, at most [`MACHINE_SUBNETS_MAX`]: those of its addresses,
    /// routes and DNS servers. See [`crate::address_conflict`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machine_subnets: Vec<IpNet>,
    /// Why its HTTP proxy for routes does not serve all ports; empty without a problem.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub proxy_problem: String,
    /// Addresses of the machine that are routed on the internet, IPv4 first. At most
    /// [`PUBLIC_ADDRESSES_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public_addresses: Vec<IpAddr>,
    /// Addresses of the machine's own interfaces, without loopback and link-local ones. At most
    /// [`ADDRESSES_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// The addresses at which others can reach it whenever it is a manager, the advertised one
    /// first. At most [`LISTED_ADDRS_MAX`].
    #[serde(skip)]
    pub listed_addrs: Vec<SocketAddr>,
}

impl NodeNetwork {
    /// Subnets that the machine uses. A stored description can lack `machine_subnets`.
    pub fn used_subnets(&self) -> impl Iterator<Item = IpNet> {
        let data_path = self.data_path.iter().copied().map(IpNet::from);
        self.machine_subnets.iter().copied().chain(data_path)
    }
}

/// The root CA and the issuer that a node reports, which show the progress of a root rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TlsInfo {
    /// `sha256:` and the hexadecimal digest of the PEM bundle of trusted root CAs.
    pub trust_root_digest: String,
    /// Subject of the issuer, as base64-encoded DER.
    pub cert_issuer_subject: String,
    /// Public key of the issuer, as base64-encoded DER.
    pub cert_issuer_public_key: String,
}

/// State of a node as observed by the dispatcher, the part of the leader that agents connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeStatus {
    pub state: NodeState,
    /// Reason for the state.
    pub message: String,
    /// Address of the node's last connection.
    pub addr: Option<IpAddr>,
    /// Whether its machine has not answered for [`crate::ClusterSpec::replace_after`], so that
    /// replacements of its tasks start. Its state is `Unknown` until it returns or is down.
    #[serde(skip)]
    pub is_unreachable: bool,
    /// Whether its machine may still be booting after a power failure. Its state is `Unknown`. Its
    /// tasks get no traffic, but are not replaced yet.
    #[serde(skip)]
    pub is_awaited: bool,
    /// Other machines that run with a copy of its disk, as in `pi2 (192.0.2.7)`.
    #[serde(skip)]
    pub copies: Vec<String>,
}

impl NodeStatus {
    /// Whether the tasks of the node count as gone, whatever their last reported states are.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.state == NodeState::Down || self.is_awaited
    }

    /// Whether the node is connected to the leader, but receives no packets from it in return, as
    /// behind NAT or a firewall. That is the only reason for a ready node to have a message.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.state == NodeState::Ready && !self.message.is_empty()
    }

    /// The state for lists of nodes, such as `ready` or `ready (isolated)`.
    #[must_use]
    pub fn summary(&self) -> String {
        if self.is_isolated() { "ready (isolated)".to_owned() } else { self.state.to_string() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum NodeState {
    /// The node has not connected since the last leader election, or is unreachable.
    #[default]
    Unknown,
    /// It was unreachable for [`crate::ClusterSpec::disconnect_grace`]; its tasks are given up.
    Down,
    /// The node is connected.
    Ready,
    /// The daemon does not respond, but the machine answers: its tasks keep running.
    Disconnected,
}

/// Raft membership of a manager. Whether it leads or is reachable is not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ManagerStatus {
    #[serde(rename = "RaftID")]
    pub raft_id: u64,
    /// Address for other nodes, as `ip:port`.
    pub addr: String,
}

/// Where else to find a manager that does not respond at its advertised address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerAddresses {
    pub node: NodeId,
    /// Its [`ManagerStatus::addr`].
    pub advertised: String,
    pub others: Vec<SocketAddr>,
}

impl ManagerAddresses {
    /// `None` unless the node is a manager. One with a single address has an entry too, by which
    /// nodes recognize it when that address changes.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        let advertised = &node.manager_status.as_ref()?.addr;
        let others = node.other_manager_addrs().collect();
        Some(Self { node: node.id, advertised: advertised.clone(), others })
    }
}
