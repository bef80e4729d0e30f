//! Host firewall: protects a node from its containers, its overlay networks from unknown senders,
//! and other networks from unrequested forwarding.
//!
//! The rules only stop packets. A packet that another table drops stays dropped, and a packet that
//! another table accepts is still checked here. Container interfaces are matched by the prefix of
//! their names, so that the rules apply to an interface before it exists.

mod blocked;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

pub use self::blocked::BlockPolicy;
use crate::error::Result;
use crate::plaintext_guard::check_vni;
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;

/// Name of the tables in the families `ip` and `ip6`.
const TABLE: &str = "swarm-host";

/// The settings from which all rules of the host firewall follow.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPolicy {
    /// Prefix of the names of all interfaces that connect containers.
    pub container_prefix: String,
    /// Bridges for containers that lack that prefix. The same rules apply to them.
    pub named_bridges: BTreeSet<String>,
    /// Bridges whose containers may open connections to the node and through it.
    pub gateway_bridges: BTreeSet<String>,
    /// Bridges whose containers may only reply on connections that the node or a client has opened.
    pub answering_bridges: BTreeSet<String>,
    /// UDP port of VXLAN.
    pub vxlan_port: u16,
    /// Interfaces on which VXLAN packets of other nodes arrive. Empty means every interface that
    /// does not connect containers.
    pub vxlan_interfaces: BTreeSet<String>,
    /// The nodes that may send packets of a VXLAN network, by its identifier. Networks that are not
    /// listed belong to other programs and are not filtered.
    pub vxlan_peers: BTreeMap<u32, BTreeSet<IpAddr>>,
    /// The inner source MAC addresses that only one of these nodes may use, by network identifier.
    pub vxlan_holders: BTreeMap<u32, Holders>,
    /// Ports for communication between nodes, except VXLAN. Containers can reach them neither on
    /// this node nor on those in `nodes`.
    pub cluster_ports: ClusterPorts,
    /// Addresses of the other nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// Which IPv4 packets the node forwards between interfaces without containers.
    pub forwarding_v4: Forwarding,
    /// Which IPv6 packets the node forwards between interfaces without containers.
    pub forwarding_v6: Forwarding,
    /// `None` if no container has blocked destinations.
    pub blocked: Option<BlockPolicy>,
}

/// MAC addresses of endpoints, each with the addresses of its node.
pub type Holders = BTreeMap<[u8; 6], BTreeSet<IpAddr>>;

/// Ports for communication between nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterPorts {
    pub tcp: BTreeSet<u16>,
    pub udp: BTreeSet<u16>,
}

/// Packets that a node forwards between interfaces without containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Forwarding {
    /// All packets that other rules allow, because the administrator enabled forwarding.
    #[default]
    Everything,
    /// Only packets from some interfaces, or within one bridge.
    Only {
        /// Interfaces for which the administrator enabled forwarding.
        from: BTreeSet<String>,
        /// Bridges of other programs. The kernel passes bridged packets through the same hook as
        /// forwarded ones where `br_netfilter` is loaded.
        bridges: BTreeSet<String>,
    },
}

/// Filters packets to and through one node.
#[derive(Debug)]
pub struct HostFirewall {
    sync: RulesetSync,
    /// The policy as last applied.
    policy: Option<HostPolicy>,
}

impl HostFirewall {
    /// Opens the firewall of a network namespace. Changes nothing until the first
    /// [`Self::replace`], which replaces the rules of an earlier process.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Self::open_at(Some(namespace))
    }

    /// Opens the firewall of the calling thread's network namespace.
    pub fn open_here() -> Result<Self> {
        Self::open_at(None)
    }

    /// `None` stands for the namespace of the calling thread.
    fn open_at(namespace: Option<BorrowedFd<'_>>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(namespace, TABLE)?, policy: None })
    }

    /// Applies a policy. Changes all rules in one transaction, or nothing if the policy is already
    /// active.
    pub fn replace(&mut self, policy: &HostPolicy) -> Result<Applied> {
        if self.policy.as_ref() == Some(policy) {
            return Ok(Applied::default());
        }
        validate_policy(policy)?;
        let applied = self.sync.replace_rules(rules::ruleset(policy))?;
        self.policy = Some(policy.clone());
        Ok(applied)
    }

    /// The difference between the kernel and the policy.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the rules in the kernel and returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    /// Removes the tables, and with them all filtering.
    pub fn clear(&mut self) -> Result<Applied> {
        self.policy = None;
        self.sync.clear()
    }
}

fn validate_policy(policy: &HostPolicy) -> Result<()> {
    let mut names: Vec<&String> = vec![&policy.container_prefix];
    names.extend(&policy.named_bridges);
    names.extend(&policy.gateway_bridges);
    names.extend(&policy.answering_bridges);
    names.extend(&policy.vxlan_interfaces);
    for forwarding in [&policy.forwarding_v4, &policy.forwarding_v6] {
        if let Forwarding::Only { from, bridges } = forwarding {
            names.extend(from.iter().chain(bridges));
        }
    }
    for name in names {
        check_interface(name)?;
    }
    // The keys are sorted, so it suffices to check the last one.
    policy.vxlan_peers.keys().next_back().copied().map_or(Ok(()), check_vni)
}
