//! Published ports and virtual IPs of services.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::KeptAddresses;
use crate::NetworkId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSpec {
    /// Whether the service name resolves to a virtual IP or to task addresses.
    pub mode: EndpointMode,
    pub affinity: Affinity,
    pub ports: Vec<PublishedPort>,
}

/// Addresses to which a service name resolves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointMode {
    /// A virtual IP on each network, with load balancing.
    #[default]
    Vip,
    /// The addresses of all tasks.
    Dnsrr,
}

/// Whether the connections of a client stay with one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Affinity {
    #[default]
    None,
    /// Connections from the same source address go to the same task while it is available.
    SourceIp,
}

/// A published port. Its JSON follows Docker's, in which 0 or an empty text means "not set".
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PublishedPort {
    /// An optional name that only describes the port to users.
    pub name: String,
    pub protocol: Protocol,
    /// Port in the container.
    pub target_port: u16,
    /// Port on the nodes; 0 lets the managers (ingress mode) or the node (host mode) choose one.
    pub published_port: u16,
    #[serde(rename = "PublishMode")]
    pub mode: PublishMode,
    /// Listen only on this address of a node; `None` means all.
    #[serde(rename = "HostIP")]
    pub host_ip: Option<IpAddr>,
    /// Listen only on this interface of a node; empty means all.
    pub interface: String,
    /// Whether a node sends connections to its own tasks first, instead of those on other nodes.
    pub prefer_local: bool,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

/// The nodes on which a port is open.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum PublishMode {
    /// On every node, through the routing mesh.
    #[default]
    Ingress,
    /// On the nodes that run a task.
    Host,
}

/// Allocated ports and addresses of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Endpoint {
    /// Endpoint settings for which they were allocated.
    pub spec: EndpointSpec,
    /// Ports of the spec with allocated port numbers.
    pub ports: Vec<PublishedPort>,
    /// Virtual IPs, at most one per network and address family.
    #[serde(rename = "VirtualIPs")]
    pub virtual_ips: Vec<VirtualIp>,
    /// The addresses that its slots keep from task to task.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept_addresses: Vec<KeptAddresses>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VirtualIp {
    #[serde(rename = "NetworkID")]
    pub network: NetworkId,
    /// Address with the prefix length of its subnet.
    #[serde(rename = "Addr")]
    pub address: IpNet,
}
