//! Networks and ports that a container needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use types::NetworkId;
use types::bandwidth::Bandwidth;
use types::blocked::Blocked;
use types::local::PortRange;
use types::network::{Mac, NetworkAttachment, PublishedPort};

use crate::interface_options::InterfaceOptions;

/// The networking that a task or local container requests from its node.
#[derive(Clone, Debug, Default)]
pub struct NetworkRequest {
    /// Name of the task or container, for messages about its ports.
    pub name: String,
    /// The container's networks, in the order of its interfaces.
    pub attachments: Vec<NetworkAttachment>,
    /// Addresses and interface settings that the user has chosen, by network.
    pub chosen: BTreeMap<NetworkId, ChosenAddresses>,
    /// Ports that the node publishes for this container only.
    pub host_ports: Vec<PublishedPort>,
    /// Further published ports, each with the first free number of its range.
    pub port_ranges: Vec<PortRange>,
    /// Whether the container has a private DNS zone, such as for its `--link` aliases.
    pub has_own_names: bool,
    /// Whether a change of networks keeps the default bridge, which `attachments` does not list.
    pub keeps_default_bridge: bool,
    pub bandwidth: Bandwidth,
    pub blocked: Blocked,
}

impl NetworkRequest {
    /// The request of a task. Its default bridge is implicit, so a change of networks keeps it.
    #[must_use]
    pub fn new(
        name: String,
        attachments: Vec<NetworkAttachment>,
        host_ports: Vec<PublishedPort>,
    ) -> Self {
        Self { name, attachments, host_ports, keeps_default_bridge: true, ..Self::default() }
    }

    /// Adds the bandwidth limits and blocked destinations from the labels of a container. Invalid
    /// limits are ignored: they can only have been stored before these labels had a meaning.
    #[must_use]
    pub fn limited(mut self, labels: &types::Labels) -> Self {
        self.bandwidth = Bandwidth::of(labels).unwrap_or_default();
        self.blocked = Blocked::of(labels);
        self
    }
}

/// The addresses and settings that the user has chosen for a container's interface on one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChosenAddresses {
    /// At most one per address family.
    pub ips: Vec<IpAddr>,
    pub mac: Option<Mac>,
    /// Additional addresses with prefix length that are only valid on the network.
    pub link_local: Vec<IpNet>,
    pub interface: InterfaceOptions,
    /// The interface with the highest priority has the default gateway.
    pub gateway_priority: i64,
}
