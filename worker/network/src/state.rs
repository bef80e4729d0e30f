//! Desired or observed kernel state of the node's networks. An FDB is the forwarding database of a
//! bridge or a VXLAN device, and a VNI the VXLAN network identifier of a subnet.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use nft::source_guard::PortPolicy;
use serde::{Deserialize, Serialize};
use types::network::Mac;
use types::{NetworkId, TaskId};

/// Prefix of our links. Unknown links with this prefix are removed.
pub(crate) const LINK_PREFIX: &str = "sw-";

/// The name of the device for encrypted networks. It lacks [`LINK_PREFIX`], because the packet
/// filter treats links with that prefix as interfaces of containers.
pub(crate) const WIREGUARD_DEVICE: &str = "swarm-wg";

/// Prefix of the bridges of overlay networks other than the ingress network.
pub(crate) const OVERLAY_PREFIX: &str = "sw-o";

/// The name of a link, at most 15 bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct LinkName {
    /// The first 16 bytes of the text as a number, which the derived comparisons use first. They
    /// must be fast, because each start of a container compares the names of all other links.
    sort_key: u128,
    text: Arc<str>,
}

impl From<String> for LinkName {
    fn from(text: String) -> Self {
        let bytes = std::array::from_fn(|index| text.as_bytes().get(index).copied().unwrap_or(0));
        Self { sort_key: u128::from_be_bytes(bytes), text: text.into() }
    }
}

impl From<LinkName> for String {
    fn from(name: LinkName) -> Self {
        name.as_str().to_owned()
    }
}

impl LinkName {
    /// The bridge through which overlay networks reach the outside, Docker's `docker_gwbridge`.
    #[must_use]
    pub fn outbound() -> Self {
        Self::from(format!("{LINK_PREFIX}out"))
    }

    /// The bridge of the ingress network.
    #[must_use]
    pub fn ingress() -> Self {
        Self::from(format!("{LINK_PREFIX}in"))
    }

    /// The bridge of another overlay network. The machine has no address on it.
    #[must_use]
    pub fn overlay(network: NetworkId) -> Self {
        Self::from(format!("{OVERLAY_PREFIX}{}", tail(network.as_str())))
    }

    /// The bridge of a node-local network.
    #[must_use]
    pub fn bridge(network: NetworkId) -> Self {
        Self::from(format!("{LINK_PREFIX}b{}", tail(network.as_str())))
    }

    /// VXLAN device of a subnet, over the address family of `underlay`.
    pub(crate) fn vxlan(vni: u32, underlay: IpAddr) -> Self {
        if underlay.is_ipv6() { Self::vxlan_v6(vni) } else { Self::vxlan_v4(vni) }
    }

    pub(crate) fn vxlan_v4(vni: u32) -> Self {
        Self::from(format!("{LINK_PREFIX}x{vni}"))
    }

    pub(crate) fn vxlan_v6(vni: u32) -> Self {
        Self::from(format!("{LINK_PREFIX}y{vni}"))
    }

    /// TAP device of a subnet of an encrypted network.
    #[must_use]
    pub fn encrypted(vni: u32) -> Self {
        Self::from(format!("{LINK_PREFIX}t{vni}"))
    }

    /// The bridge port that is the host side of a task's interface with this number.
    #[must_use]
    pub fn port(task: TaskId, number: usize) -> Self {
        // The number is decimal, because rules recognize other links by a letter at its place. A
        // number with several digits shortens the ID, and a hyphen shows where it ends.
        let separator = if number < 10 { "" } else { "-" };
        let start = format!("{LINK_PREFIX}{number}{separator}");
        let surplus = (start.len() + TAIL_LENGTH).saturating_sub(NAME_BYTES_MAX);
        Self::from(start + &tail(task.as_str())[surplus.min(TAIL_LENGTH)..])
    }

    /// Any given name, such as that of a link that the kernel has reported.
    #[must_use]
    pub fn existing(name: &str) -> Self {
        Self::from(name.to_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The VNI in the name of a TAP device; the reverse of [`Self::encrypted`].
    pub(crate) fn encrypted_vni(&self) -> Option<u32> {
        let number = self.text.strip_prefix(LINK_PREFIX)?.strip_prefix('t')?;
        number.parse().ok()
    }

    /// Whether this is a name that [`Self::overlay`] returns. The outbound bridge has the same prefix.
    pub(crate) fn is_overlay(&self) -> bool {
        self.text.strip_prefix(OVERLAY_PREFIX).is_some_and(|rest| rest.len() == TAIL_LENGTH)
    }

    /// Whether a bridge of ours is the outbound one or that of a node-local network.
    fn is_local_bridge(&self) -> bool {
        *self == Self::outbound() || self.text.starts_with("sw-b") || !self.has_our_prefix()
    }

    /// Whether the name has [`LINK_PREFIX`]. A bridge lacks it if a user has chosen its name.
    pub(crate) fn has_our_prefix(&self) -> bool {
        self.text.starts_with(LINK_PREFIX)
    }
}

/// The limit of Linux: `IFNAMSIZ` without the final zero.
const NAME_BYTES_MAX: usize = 15;

/// With this many characters of an ID, the names of links fit into 15 bytes.
const TAIL_LENGTH: usize = 10;

/// The end of an ID, which varies more than its start.
fn tail(id: &str) -> &str {
    &id[id.len() - TAIL_LENGTH..]
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl fmt::Debug for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Kernel state of the node's networks outside of containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KernelState {
    pub(crate) links: BTreeMap<LinkName, Link>,
    /// Addresses of the machine on its bridges.
    pub(crate) addresses: BTreeSet<(LinkName, IpNet)>,
    /// FDB entries: MAC addresses on bridge ports.
    pub(crate) port_macs: BTreeSet<(LinkName, Mac)>,
    /// FDB entries of VXLAN devices: the address of the node that has each MAC address.
    pub(crate) tunnel_macs: BTreeMap<(LinkName, Mac), IpAddr>,
    /// Neighbor entries, with which bridges answer ARP and ND requests.
    pub(crate) neighbors: BTreeMap<(LinkName, IpAddr), Mac>,
    /// The frames that bridge ports may send. Empty in an observed state, because the rules are
    /// read and repaired separately from the links.
    pub(crate) policy: PortPolicy,
}

impl KernelState {
    /// The bridges that users have named.
    pub(crate) fn named_bridges(&self) -> impl Iterator<Item = String> {
        let named = self.links.keys().filter(|name| !name.has_our_prefix());
        named.map(ToString::to_string)
    }

    /// Removes IPv6 if the kernel lacks it. Removes port isolation if it filters bridged packets.
    pub(crate) fn adapt_to_kernel(&mut self, kernel: KernelSettings) {
        if !kernel.has_ipv6 {
            self.addresses.retain(|(_, address)| address.addr().is_ipv4());
            self.neighbors.retain(|(_, address), _| address.is_ipv4());
        }
        // With `br_netfilter`, the packet filter isolates containers instead, because isolated
        // ports would also block connections to published ports.
        if kernel.filters_bridged {
            for port in self.links.values_mut().filter_map(|link| link.port.as_mut()) {
                port.is_isolated = false;
            }
        }
    }

    /// Adds the links of `other`, with their addresses and entries. Ignores its policy.
    pub(crate) fn merge(&mut self, other: Self) {
        self.links.extend(other.links);
        self.addresses.extend(other.addresses);
        self.port_macs.extend(other.port_macs);
        self.tunnel_macs.extend(other.tunnel_macs);
        self.neighbors.extend(other.neighbors);
    }

    /// Removes and returns everything except these bridges and their ports. Ignores the policy.
    pub(crate) fn take_all_but(&mut self, bridges: &BTreeSet<LinkName>) -> Self {
        let is_taken = |name: &LinkName, link: &mut Link| {
            !bridges.contains(link.port.as_ref().map_or(name, |port| &port.bridge))
        };
        let links: BTreeMap<_, _> = self.links.extract_if(.., is_taken).collect();
        let is_taken = |name: &LinkName| links.contains_key(name);
        Self {
            addresses: self.addresses.extract_if(.., |(name, _)| is_taken(name)).collect(),
            port_macs: self.port_macs.extract_if(.., |(name, _)| is_taken(name)).collect(),
            tunnel_macs: self.tunnel_macs.extract_if(.., |(name, _), _| is_taken(name)).collect(),
            neighbors: self.neighbors.extract_if(.., |(name, _), _| is_taken(name)).collect(),
            links,
            policy: PortPolicy::default(),
        }
    }

    /// Keeps the MAC addresses of existing local bridges, which containers have cached for their
    /// gateway. The desired ones depend on a number that the node gets when it joins a cluster.
    pub(crate) fn keep_bridge_macs(&mut self, existing: &Self) {
        for (name, link) in &mut self.links {
            if let Some(mac) = existing.links.get(name).and_then(|old| old.mac)
                && name.is_local_bridge()
            {
                link.mac = Some(mac);
            }
        }
    }
}

/// Features and settings of the kernel on which the desired state depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KernelSettings {
    /// Whether interfaces can have IPv6: the kernel may lack it, or it may be disabled.
    pub(crate) has_ipv6: bool,
    /// Whether the packet filter handles bridged packets (`br_netfilter`, which Docker and
    /// Kubernetes require).
    pub(crate) filters_bridged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) kind: LinkKind,
    /// `None` leaves the choice to the kernel.
    pub(crate) mac: Option<Mac>,
    pub(crate) mtu: u32,
    pub(crate) is_up: bool,
    pub(crate) port: Option<BridgePort>,
}

/// Kind of a link, with its immutable attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkKind {
    /// A bridge without multicast snooping and netfilter hooks for bridged packets.
    Bridge,
    /// A VXLAN device without learning, which sends from the address `local` to the UDP `port`.
    Vxlan { vni: u32, port: u16, local: IpAddr },
    /// TAP device of an encrypted network. The datapath process creates and removes it.
    Tap,
    /// Host side of a container's interface.
    Veth,
    /// Another kind, or one with different attributes. The text is the name of that kind.
    Other(String),
}

/// The settings of a link as a port of a bridge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BridgePort {
    pub(crate) bridge: LinkName,
    /// Whether frames with broadcast and unknown destinations are flooded to it.
    pub(crate) floods: bool,
    /// Whether the bridge answers ARP and ND requests for endpoints behind it (`neigh_suppress`).
    pub(crate) suppresses_discovery: bool,
    /// Whether it cannot reach other isolated ports, so that its container only reaches the node.
    pub(crate) is_isolated: bool,
    /// Hairpin mode: a container can reach its own published port if `br_netfilter` is active.
    pub(crate) is_hairpin: bool,
    /// Whether the bridge learns MAC addresses on it. Never desired, but it can be observed.
    pub(crate) learns: bool,
}

impl BridgePort {
    pub(crate) fn container(bridge: LinkName) -> Self {
        Self {
            bridge,
            floods: true,
            suppresses_discovery: false,
            is_isolated: false,
            is_hairpin: false,
            learns: false,
        }
    }

    /// The port of a tunnel. It floods nothing, because the entries of all endpoints are known.
    pub(crate) fn tunnel(bridge: LinkName) -> Self {
        Self { floods: false, suppresses_discovery: true, ..Self::container(bridge) }
    }

    pub(crate) fn is_tunnel(&self) -> bool {
        self.suppresses_discovery
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_have_distinct_names_that_no_bridge_has() {
        let mut names = BTreeSet::new();
        for task in [0, 1].map(TaskId::from_number) {
            for name in (0..2000).map(|number| LinkName::port(task, number)) {
                assert!(name.as_str().len() <= NAME_BYTES_MAX, "{name}");
                assert!(!name.is_overlay() && !name.is_local_bridge(), "{name}");
                assert!(names.insert(name.clone()), "{name} is repeated");
            }
        }
    }
}
