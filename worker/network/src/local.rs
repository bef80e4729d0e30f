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
    /// The MAC address with which each address was last used. Neighbor tables keep the pair for up
    /// to a minute, and a new container with the address but another MAC address is unreachable.
    #[serde(skip)]
    macs: BTreeMap<IpAddr, Mac>,
}

/// The user of a set of subnets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SubnetPurpose<'a> {
    Outbound,
    Network(&'a Network),
}

impl LocalSubnets {
    pub(crate) fn outbound(&self) -> &[LocalSubnet] {
        &self.outbound
    }

    pub(crate) fn of(&self, network: NetworkId) -> &[LocalSubnet] {
        self.networks.get(&network).map_or(&[], Vec::as_slice)
    }

    /// Subnets in use.
    pub(crate) fn all(&self) -> impl Iterator<Item = IpNet> {
        let own = self.networks.values().flatten().chain(&self.outbound);
        own.map(|subnet| subnet.subnet)
    }

    /// Chooses subnets for `purpose`: the requested ones, or free ones that do not overlap with
    /// `taken`. Returns false, and changes nothing, if it already has subnets.
    pub(crate) fn choose(
        &mut self,
        purpose: SubnetPurpose<'_>,
        node: NodeId,
        taken: &[IpNet],
    ) -> Result<bool, Error> {
        let (has_subnets, requested): (_, &[AddressPool]) = match purpose {
            SubnetPurpose::Outbound => (!self.outbound.is_empty(), &[]),
            SubnetPurpose::Network(network) => {
                (self.networks.contains_key(&network.id), network.spec.pools.as_slice())
            }
        };
        if has_subnets {
            return Ok(false);
        }
        let mut unavailable: Vec<IpNet> = taken.to_vec();
        unavailable.extend(self.all());
        let mut chosen: Vec<LocalSubnet> = requested.iter().map(requested_subnet).collect();
        if chosen.is_empty() {
            chosen.push(subnet_of(free_ipv4(&unavailable)?));
        }
        let needs_ipv6 = match purpose {
            SubnetPurpose::Outbound => true,
            // Each bridge needs an IPv6 subnet, because containers with published ports get IPv6.
            SubnetPurpose::Network(network) => {
                let has_bridge = network.spec.driver == NetworkDriver::Bridge;
                has_bridge || (network.spec.ipv6 && requested.is_empty())
            }
        };
        if needs_ipv6 && !chosen.iter().any(|subnet| subnet.gateway.is_ipv6()) {
            chosen.push(subnet_of(free_ipv6(node, &unavailable)?));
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

    /// Allocates an address of each family: the user's choice, or the lowest that is not in
    /// `taken`. Without `with_ipv6`, an IPv6 address is only allocated if the user has chosen one.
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
            let of_family: Vec<LocalSubnet> = subnets
                .iter()
                .filter(|subnet| subnet.gateway.is_ipv4() == is_ipv4)
                .copied()
                .collect();
            let (subnet, address) =
                match chosen.ips.iter().find(|address| address.is_ipv4() == is_ipv4) {
                    Some(address) => (check_chosen(&of_family, *address, taken)?, *address),
                    None if of_family.is_empty() || !(is_ipv4 || with_ipv6) => continue,
                    None => {
                        let found = self.lowest_free(&of_family, mac, taken);
                        found.ok_or(Error::Exhausted(subnets[0].subnet))?
                    }
                };
            self.macs.insert(address, *mac.get_or_insert(endpoint_mac(address)));
            let length = subnet.subnet.prefix_len();
            let address = IpNet::new(address, length).expect("the length is that of its subnet");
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
            let free = hosts(subnet).filter(move |address| is_free(subnet, address, taken));
            free.map(move |address| (*subnet, address))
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
    let subnet = subnets
        .iter()
        .find(|local| is_host(&local.subnet, &address))
        .ok_or(Error::NotInSubnet(address))?;
    if is_free(subnet, &address, taken) { Ok(*subnet) } else { Err(Error::AddressTaken(address)) }
}

fn is_free(subnet: &LocalSubnet, address: &IpAddr, taken: &BTreeSet<IpAddr>) -> bool {
    !taken.contains(address) && *address != subnet.gateway
}

/// The first free IPv4 subnet of the default pools.
pub(crate) fn free_ipv4(taken: &[IpNet]) -> Result<IpNet, Error> {
    let free = ipv4_pools().find(|pool| !taken.iter().any(|used| overlap(used, pool)));
    free.ok_or(Error::NoSubnet)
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
    let free = ipv6_pools(node).find(|pool| !taken.iter().any(|used| overlap(used, pool)));
    free.ok_or(Error::NoSubnet)
}

/// Docker's default pools for node-local networks: 172.17.0.0/16 to 172.31.0.0/16, then /20
/// networks from 192.168.0.0/16.
fn ipv4_pools() -> impl Iterator<Item = IpNet> {
    let large = (17..=31).map(|byte| net4(Ipv4Addr::new(172, byte, 0, 0), 16));
    let small = (0..=15).map(|piece| net4(Ipv4Addr::new(192, 168, piece * 16, 0), 20));
    large.chain(small)
}

/// Unique local subnets (RFC 4193) derived from the node ID, so that nodes do not share them.
fn ipv6_pools(node: NodeId) -> impl Iterator<Item = IpNet> {
    let text = node.to_string();
    // FNV-1a: any distribution over 40 bits suffices.
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let global_id = u128::from(hash & 0xff_ffff_ffff) << 80;
    (0..=u16::MAX).map(move |subnet| {
        let bits = (0xfd_u128 << 120) | global_id | (u128::from(subnet) << 64);
        let net = Ipv6Net::new(Ipv6Addr::from_bits(bits), 64);
        IpNet::V6(net.expect("64 is a length"))
    })
}

fn net4(address: Ipv4Addr, length: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new(address, length).expect("the lengths are constants below 33"))
}

fn subnet_of(subnet: IpNet) -> LocalSubnet {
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
