//! Addresses that the node allocates itself: on node-local networks, and on the outbound bridge,
//! through which the containers of overlay networks reach the outside.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv4Net, Ipv6AddrRange, Ipv6Net};
use serde::{Deserialize, Serialize};
use types::address_conflict::overlap;
use types::network::{AddressPool, Mac, Network, NetworkDriver, endpoint_mac};
use types::{NetworkId, NodeId};

use crate::Error;
use crate::request::ChosenAddresses;

/// A subnet of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalSubnet {
    pub(crate) subnet: IpNet,
    /// The part of the subnet from which addresses are allocated (`--ip-range`).
    pub(crate) range: IpNet,
    pub(crate) gateway: IpAddr,
}

/// Subnets of node-local networks. Saved, because containers keep their addresses while the daemon
/// restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalSubnets {
    outbound: Vec<LocalSubnet>,
    networks: BTreeMap<NetworkId, Vec<LocalSubnet>>,
    /// The MAC address with which each address was last used. Neighbors cache the pair for up to a
    /// minute, so allocation prefers an address that keeps its MAC address.
    #[serde(skip)]
    macs: BTreeMap<IpAddr, Mac>,
}

/// The purpose for which the node has chosen a set of subnets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SubnetPurpose<'a> {
    Outbound,
    Network(&'a Network),
}

impl LocalSubnets {
    pub(crate) fn outbound(&self) -> &[LocalSubnet] {
        &self.outbound
    }

    pub(crate) fn of_network(&self, network: NetworkId) -> &[LocalSubnet] {
        self.networks.get(&network).map_or(&[], Vec::as_slice)
    }

    /// The subnets for an interface, whose network is `None` on the outbound bridge.
    pub(crate) fn of_interface(&self, network: Option<NetworkId>) -> &[LocalSubnet] {
        network.map_or(self.outbound(), |id| self.of_network(id))
    }

    /// Subnets in use.
    pub(crate) fn all(&self) -> impl Iterator<Item = IpNet> {
        self.networks.values().flatten().chain(&self.outbound).map(|local| local.subnet)
    }

    /// Chooses subnets for `purpose`: the requested ones, or free ones that do not overlap with
    /// `taken`. Returns false, and changes nothing, if it already has subnets.
    pub(crate) fn choose(
        &mut self,
        purpose: SubnetPurpose<'_>,
        node: NodeId,
        taken: &[IpNet],
    ) -> Result<bool, Error> {
        let has_subnets = match purpose {
            SubnetPurpose::Outbound => !self.outbound.is_empty(),
            SubnetPurpose::Network(network) => self.networks.contains_key(&network.id),
        };
        if has_subnets {
            return Ok(false);
        }
        let requested: &[AddressPool] = match purpose {
            SubnetPurpose::Outbound => &[],
            SubnetPurpose::Network(network) => network.spec.pools.as_slice(),
        };
        let mut unavailable: Vec<IpNet> = taken.to_vec();
        unavailable.extend(self.all());
        let mut chosen: Vec<LocalSubnet> = requested.iter().map(requested_subnet).collect();
        if chosen.is_empty() {
            chosen.push(with_default_gateway(free_ipv4(&unavailable)?));
        }
        let needs_ipv6 = match purpose {
            SubnetPurpose::Outbound => true,
            // Each bridge needs IPv6, because containers with published ports get it. Other
            // networks only get it if it is enabled and the user has requested no subnets.
            SubnetPurpose::Network(network) => {
                let has_bridge = network.spec.driver == NetworkDriver::Bridge;
                has_bridge || (network.spec.ipv6 && requested.is_empty())
            }
        };
        if needs_ipv6 && !chosen.iter().any(|subnet| subnet.gateway.is_ipv6()) {
            chosen.push(with_default_gateway(free_ipv6(node, &unavailable)?));
        }
        match purpose {
            SubnetPurpose::Outbound => self.outbound = chosen,
            SubnetPurpose::Network(network) => {
                self.networks.insert(network.id, chosen);
            }
        }
        Ok(true)
    }

    /// Removes the subnets that [`Self::choose`] has chosen for `purpose`.
    pub(crate) fn forget(&mut self, purpose: SubnetPurpose<'_>) {
        match purpose {
            SubnetPurpose::Outbound => self.outbound.clear(),
            SubnetPurpose::Network(network) => drop(self.networks.remove(&network.id)),
        }
    }

    /// Releases the subnets of unused networks, which choose again at their next use. `is_used`
    /// gets `None` for the outbound bridge. Returns whether a subnet was released.
    pub(crate) fn retain(&mut self, is_used: impl Fn(Option<NetworkId>) -> bool) -> bool {
        let count = |subnets: &Self| subnets.networks.len() + subnets.outbound.len();
        let before = count(self);
        self.networks.retain(|network, _| is_used(Some(*network)));
        self.outbound.retain(|_| is_used(None));
        let used: Vec<IpNet> = self.all().collect();
        self.macs.retain(|address, _| used.iter().any(|subnet| subnet.contains(address)));
        before != count(self)
    }

    /// Allocates an address of each family, and returns each with its subnet: the user's choice, or
    /// the lowest that is not `taken`. Without `with_ipv6`, IPv6 is only allocated on request.
    pub(crate) fn allocate(
        &mut self,
        subnets: &[LocalSubnet],
        with_ipv6: bool,
        chosen: &ChosenAddresses,
        taken: &BTreeSet<IpAddr>,
    ) -> Result<Vec<(LocalSubnet, IpNet)>, Error> {
        let mut allocated = Vec::new();
        let mut mac = chosen.mac;
        for is_ipv4 in [true, false] {
            let has_family = |subnet: &LocalSubnet| subnet.gateway.is_ipv4() == is_ipv4;
            let of_family: Vec<LocalSubnet> = subnets.iter().copied().filter(has_family).collect();
            let is_needed = (is_ipv4 || with_ipv6) && !of_family.is_empty();
            let (subnet, ip) = match chosen.ips.iter().find(|ip| ip.is_ipv4() == is_ipv4) {
                Some(ip) => (check_chosen(&of_family, *ip, taken)?, *ip),
                None if is_needed => self
                    .lowest_free(&of_family, mac, taken)
                    .ok_or(Error::Exhausted(subnets[0].subnet))?,
                None => continue,
            };
            // Unless the user has chosen the MAC address, the first address determines it for both.
            self.macs.insert(ip, *mac.get_or_insert(endpoint_mac(ip)));
            let length = subnet.subnet.prefix_len();
            let address = IpNet::new(ip, length).expect("the length is that of its subnet");
            allocated.push((subnet, address));
        }
        Ok(allocated)
    }

    /// The lowest free address, if possible one that had no other MAC address before. If `mac` is
    /// `None`, the MAC address is derived from the IP address.
    fn lowest_free(
        &self,
        subnets: &[LocalSubnet],
        mac: Option<Mac>,
        taken: &BTreeSet<IpAddr>,
    ) -> Option<(LocalSubnet, IpAddr)> {
        let mut free = subnets.iter().flat_map(|subnet| {
            let addresses = hosts(subnet).filter(move |address| is_free(subnet, address, taken));
            addresses.map(move |address| (*subnet, address))
        });
        let keeps_mac = |(_, address): &(LocalSubnet, IpAddr)| {
            let mac = mac.unwrap_or_else(|| endpoint_mac(*address));
            self.macs.get(address).is_none_or(|last| *last == mac)
        };
        let lowest = free.next()?;
        Some(once(lowest).chain(free).find(keeps_mac).unwrap_or(lowest))
    }
}

/// Returns the subnet of an address that the user has chosen.
fn check_chosen(
    subnets: &[LocalSubnet],
    address: IpAddr,
    taken: &BTreeSet<IpAddr>,
) -> Result<LocalSubnet, Error> {
    let containing = subnets.iter().find(|local| is_host(&local.subnet, &address));
    let subnet = containing.ok_or(Error::NotInSubnet(address))?;
    if is_free(subnet, &address, taken) { Ok(*subnet) } else { Err(Error::AddressTaken(address)) }
}

fn is_free(subnet: &LocalSubnet, address: &IpAddr, taken: &BTreeSet<IpAddr>) -> bool {
    !taken.contains(address) && *address != subnet.gateway
}

/// The first free IPv4 subnet of the default pools.
pub(crate) fn free_ipv4(taken: &[IpNet]) -> Result<IpNet, Error> {
    first_free(ipv4_pools(), taken)
}

/// The subnet that the next network without a requested one gets.
pub fn next_pool(taken: &[IpNet]) -> Option<AddressPool> {
    let subnet = free_ipv4(taken).ok()?;
    Some(AddressPool {
        subnet,
        range: None,
        gateway: Some(first_host(subnet)),
        aux: BTreeMap::new(),
    })
}

/// The first free IPv6 subnet of a node.
pub(crate) fn free_ipv6(node: NodeId, taken: &[IpNet]) -> Result<IpNet, Error> {
    first_free(ipv6_pools(node), taken)
}

/// The first free subnet in the default pools that has the family and the size of `size`.
pub(crate) fn free_of_size(size: IpNet, node: NodeId, taken: &[IpNet]) -> Result<IpNet, Error> {
    let is_covered = |part: &IpNet| taken.iter().any(|used| used.contains(part));
    // The number of parts is limited, because an IPv6 pool can have billions of them.
    let parts = |pool: IpNet| pool.subnets(size.prefix_len()).into_iter().flatten().take(1 << 14);
    let pools: Vec<IpNet> = match size {
        IpNet::V4(_) => ipv4_pools().collect(),
        IpNet::V6(_) => ipv6_pools(node).collect(),
    };
    first_free(pools.into_iter().filter(|pool| !is_covered(pool)).flat_map(parts), taken)
}

fn first_free(mut pools: impl Iterator<Item = IpNet>, taken: &[IpNet]) -> Result<IpNet, Error> {
    pools.find(|pool| !taken.iter().any(|used| overlap(used, pool))).ok_or(Error::NoSubnet)
}

/// Docker's default pools for node-local networks: 172.17.0.0/16 to 172.31.0.0/16, then /20
/// networks from 192.168.0.0/16.
fn ipv4_pools() -> impl Iterator<Item = IpNet> {
    let large = (17..=31).map(|byte| net4(Ipv4Addr::new(172, byte, 0, 0), 16));
    let small = (0..=15).map(|piece| net4(Ipv4Addr::new(192, 168, piece * 16, 0), 20));
    large.chain(small)
}

/// Unique local subnets (RFC 4193): the byte `fd`, 40 bits of a hash of the node ID, so that nodes
/// do not share them, and a counter of 16 bits.
fn ipv6_pools(node: NodeId) -> impl Iterator<Item = IpNet> {
    // The offset basis and the prime of FNV-1a, whose distribution suffices here.
    let hash = node.to_string().bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let global_id = u128::from(hash & 0xff_ffff_ffff) << 80;
    (0..=u16::MAX).map(move |subnet| {
        let bits = (0xfd_u128 << 120) | global_id | (u128::from(subnet) << 64);
        let net = Ipv6Net::new(Ipv6Addr::from_bits(bits), 64);
        IpNet::V6(net.expect("64 is a valid prefix length"))
    })
}

fn net4(address: Ipv4Addr, length: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new(address, length).expect("the lengths are constants below 33"))
}

fn with_default_gateway(subnet: IpNet) -> LocalSubnet {
    LocalSubnet { subnet, range: subnet, gateway: first_host(subnet) }
}

fn requested_subnet(pool: &AddressPool) -> LocalSubnet {
    let subnet = pool.subnet.trunc();
    LocalSubnet {
        subnet,
        range: pool.range.unwrap_or(subnet),
        gateway: pool.gateway.unwrap_or_else(|| first_host(subnet)),
    }
}

/// The gateway of a subnet, unless its user has chosen another one.
pub fn first_host(subnet: IpNet) -> IpAddr {
    match subnet {
        IpNet::V4(net) => Ipv4Addr::from_bits(net.network().to_bits().saturating_add(1)).into(),
        IpNet::V6(net) => Ipv6Addr::from_bits(net.network().to_bits().saturating_add(1)).into(),
    }
}

/// Whether an interface in this subnet can have the address: neither the network address nor IPv4's
/// broadcast address.
fn is_host(subnet: &IpNet, address: &IpAddr) -> bool {
    let is_special =
        *address == subnet.network() || (address.is_ipv4() && *address == subnet.broadcast());
    subnet.contains(address) && !is_special
}

/// The host addresses in the range of a subnet, the lowest first.
fn hosts(subnet: &LocalSubnet) -> impl Iterator<Item = IpAddr> {
    /// Ends the search in huge IPv6 ranges. It exceeds the number of containers on a node.
    const TRIES_MAX: usize = 1 << 17;
    let all: IpAddrRange = match subnet.range {
        IpNet::V4(range) => Ipv4AddrRange::new(range.network(), range.broadcast()).into(),
        IpNet::V6(range) => Ipv6AddrRange::new(range.network(), range.broadcast()).into(),
    };
    all.take(TRIES_MAX).filter(|address| is_host(&subnet.subnet, address))
}

#[cfg(test)]
mod tests;
