//! Addresses that the node allocates: on its outbound bridge and on node-local networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use types::address_conflict::overlap;
use types::network::{AddressPool, Network, NetworkDriver};
use types::{NetworkId, NodeId};

use crate::Error;

/// A subnet of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalSubnet {
    pub(crate) subnet: IpNet,
    /// Range for allocation.
    pub(crate) range: IpNet,
    pub(crate) gateway: IpAddr,
}

/// Subnets of node-local networks. Saved, because containers keep their addresses while the daemon
/// restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalSubnets {
    outbound: Vec<LocalSubnet>,
    networks: BTreeMap<NetworkId, Vec<LocalSubnet>>,
    /// Last allocated address of each subnet, so that addresses are not reused immediately.
    #[serde(skip)]
    last: BTreeMap<IpNet, IpAddr>,
}

/// Purpose of a subnet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SubnetPurpose<'a> {
    Outbound,
    Network(&'a Network),
}

impl LocalSubnets {
    /// Subnets of the outbound bridge.
    pub(crate) fn outbound(&self) -> &[LocalSubnet] {
        &self.outbound
    }

    /// Subnets of a network.
    pub(crate) fn of(&self, network: NetworkId) -> &[LocalSubnet] {
        self.networks.get(&network).map_or(&[], Vec::as_slice)
    }

    /// Subnets in use.
    pub(crate) fn all(&self) -> impl Iterator<Item = IpNet> {
        let own = self.networks.values().flatten().chain(&self.outbound);
        own.map(|subnet| subnet.subnet)
    }

    /// Chooses missing subnets that do not overlap with `taken`. Returns whether there were any.
    pub(crate) fn choose(
        &mut self,
        purpose: SubnetPurpose<'_>,
        node: NodeId,
        taken: &[IpNet],
    ) -> Result<bool, Error> {
        let (has, requested): (_, &[AddressPool]) = match purpose {
            SubnetPurpose::Outbound => (!self.outbound.is_empty(), &[]),
            SubnetPurpose::Network(network) => (
                self.networks.contains_key(&network.id),
                network.spec.pools.as_slice(),
            ),
        };
        if has {
            return Ok(false);
        }
        let mut all: Vec<IpNet> = taken.to_vec();
        all.extend(self.all());
        let mut chosen: Vec<LocalSubnet> = requested.iter().map(requested_subnet).collect();
        if chosen.is_empty() {
            chosen.push(subnet_of(free_ipv4(&all)?));
        }
        let needs_ipv6 = match purpose {
            SubnetPurpose::Outbound => true,
            // Containers with published ports have IPv6 addresses on each bridge.
            SubnetPurpose::Network(network) => {
                let has_bridge = network.spec.driver == NetworkDriver::Bridge;
                has_bridge || (network.spec.ipv6 && requested.is_empty())
            }
        };
        if needs_ipv6 && !chosen.iter().any(|one| one.gateway.is_ipv6()) {
            chosen.push(subnet_of(free_ipv6(node, &all)?));
        }
        match purpose {
            SubnetPurpose::Outbound => self.outbound = chosen,
            SubnetPurpose::Network(network) => {
                self.networks.insert(network.id, chosen);
            }
        }
        Ok(true)
    }

    /// Removes the subnets of unused networks, so that they can get others. `None` is the outbound
    /// bridge. Returns whether there were any.
    pub(crate) fn retain(&mut self, is_used: impl Fn(Option<NetworkId>) -> bool) -> bool {
        let count = |subnets: &Self| subnets.networks.len() + subnets.outbound.len();
        let before = count(self);
        self.networks.retain(|network, _| is_used(Some(*network)));
        self.outbound.retain(|_| is_used(None));
        before != count(self)
    }

    /// Allocates an address of each family: the chosen one, or a free one that is not in `taken`.
    pub(crate) fn allocate(
        &mut self,
        subnets: &[LocalSubnet],
        with_ipv6: bool,
        chosen: &[IpAddr],
        taken: &BTreeSet<IpAddr>,
    ) -> Result<Vec<(LocalSubnet, IpNet)>, Error> {
        let mut given = Vec::new();
        for is_ipv4 in [true, false] {
            let of_family = subnets
                .iter()
                .filter(|one| one.gateway.is_ipv4() == is_ipv4);
            let of_family: Vec<LocalSubnet> = of_family.copied().collect();
            let (subnet, address) = match chosen.iter().find(|one| one.is_ipv4() == is_ipv4) {
                Some(address) => (check_chosen(&of_family, *address, taken)?, *address),
                None if of_family.is_empty() || !(is_ipv4 || with_ipv6) => continue,
                None => {
                    let found = self.next_free(&of_family, taken);
                    found.ok_or(Error::Exhausted(subnets[0].subnet))?
                }
            };
            let length = subnet.subnet.prefix_len();
            let address = IpNet::new(address, length).expect("the length is that of its subnet");
            given.push((subnet, address));
        }
        Ok(given)
    }

    /// Returns the next free address of the first subnet that has one.
    fn next_free(
        &mut self,
        subnets: &[LocalSubnet],
        taken: &BTreeSet<IpAddr>,
    ) -> Option<(LocalSubnet, IpAddr)> {
        let (subnet, address) = subnets.iter().find_map(|subnet| {
            let last = self.last.get(&subnet.subnet).copied();
            let is_free = |address: &IpAddr| is_free(subnet, address, taken);
            let address = next(subnet.range, subnet.subnet, last, is_free)?;
            Some((*subnet, address))
        })?;
        self.last.insert(subnet.subnet, address);
        Some((subnet, address))
    }
}

/// Returns the subnet of an address that the user has chosen.
fn check_chosen(
    subnets: &[LocalSubnet],
    address: IpAddr,
    taken: &BTreeSet<IpAddr>,
) -> Result<LocalSubnet, Error> {
    let subnet = subnets.iter().find(|one| is_host(&one.subnet, &address));
    let subnet = subnet.ok_or(Error::NotInSubnet(address))?;
    match is_free(subnet, &address, taken) {
        true => Ok(*subnet),
        false => Err(Error::AddressTaken(address)),
    }
}

fn is_free(subnet: &LocalSubnet, address: &IpAddr, taken: &BTreeSet<IpAddr>) -> bool {
    !taken.contains(address) && *address != subnet.gateway
}

/// The first free subnet of the default pools.
pub(crate) fn free_ipv4(taken: &[IpNet]) -> Result<IpNet, Error> {
    let free = pools().find(|pool| !taken.iter().any(|one| overlap(one, pool)));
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
    let free = ipv6_pools(node).find(|pool| !taken.iter().any(|one| overlap(one, pool)));
    free.ok_or(Error::NoSubnet)
}

/// Docker's default pools for node-local networks: 172.17.0.0/16 to 172.31.0.0/16, then /20
/// networks from 192.168.0.0/16.
fn pools() -> impl Iterator<Item = IpNet> {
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
    let global = u128::from(hash & 0xff_ffff_ffff) << 80;
    (0..=u16::MAX).map(move |subnet| {
        let bits = (0xfd_u128 << 120) | global | (u128::from(subnet) << 64);
        let net = Ipv6Net::new(Ipv6Addr::from_bits(bits), 64);
        IpNet::V6(net.expect("64 is a length"))
    })
}

fn net4(address: Ipv4Addr, length: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new(address, length).expect("the lengths are constants below 33"))
}

fn subnet_of(subnet: IpNet) -> LocalSubnet {
    LocalSubnet {
        subnet,
        range: subnet,
        gateway: first_host(subnet),
    }
}

fn requested_subnet(pool: &AddressPool) -> LocalSubnet {
    let subnet = pool.subnet.trunc();
    LocalSubnet {
        subnet,
        range: pool.range.unwrap_or(subnet),
        gateway: pool.gateway.unwrap_or_else(|| first_host(subnet)),
    }
}

pub(crate) fn first_host(subnet: IpNet) -> IpAddr {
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

/// Returns the next free address after `last`, wrapping around.
fn next(
    range: IpNet,
    subnet: IpNet,
    last: Option<IpAddr>,
    is_free: impl Fn(&IpAddr) -> bool,
) -> Option<IpAddr> {
    /// More than the number of containers on a node.
    const TRIES_MAX: u128 = 1 << 17;
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let (low, high) = (bits(range.network()), bits(range.broadcast()));
    let start = last
        .map(bits)
        .filter(|last| (low..high).contains(last))
        .map_or(low, |at| at + 1);
    let to_address = |bits: u128| match range {
        IpNet::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpNet::V6(_) => IpAddr::V6(Ipv6Addr::from_bits(bits)),
    };
    let after = (start..=high).chain(low..start).take(TRIES_MAX as usize);
    let mut after = after.map(to_address);
    after.find(|address| is_host(&subnet, address) && is_free(address))
}

#[cfg(test)]
mod tests;
