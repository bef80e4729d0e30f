//! Allocation of subnets and VXLAN network identifiers (VNIs) for networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use types::address_conflict::is_class_e;
use types::cluster::SubnetPool;
use types::docker_names::VXLAN_IDS_OPTION;
use types::network::{AddressPool, NetworkDriver, Subnet, VNI_MAX, VNI_MIN};
use types::{ClusterId, Network, NetworkId};

use crate::{AddressRange, State};

/// Default address pools of overlay networks, in their order of use. Nodes allocate the subnets of
/// their local networks from other pools.
pub const POOLS_V4: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];

/// Default address pool of the ingress network. Every machine has an address on that network, so it
/// must not overlap with the subnets of any machine that joins later. Class E addresses (RFC 1112)
/// are hardly ever in use.
const POOL_INGRESS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(241, 0, 0, 0), 8);

/// Prefix lengths of subnets from the default address pools.
const PREFIX_LEN_DEFAULT_V4: u8 = 24;
const PREFIX_LEN_INGRESS: u8 = 16;
const PREFIX_LEN_DEFAULT_V6: u8 = 64;

/// Prefix length of the network that probably surrounds a machine's subnet: a machine at 10.0.1.5
/// can reach others in 10.0.0.0/16 through its gateway.
const PREFIX_LEN_SURROUNDINGS: u8 = 16;

/// The reason why a network gets no subnets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "every {family} subnet of the address pools ({pools}) is in use: remove a network, \
         or use a --subnet outside the pools"
    )]
    Exhausted {
        /// `IPv4` or `IPv6`.
        family: &'static str,
        pools: String,
    },
    #[error("VXLAN network identifier {vni} is already in use by network {owner}: choose another")]
    VniTaken {
        vni: u32,
        /// Name of the other network.
        owner: String,
    },
    #[error("a subnet of the size /{0} is larger than all address pools: use a longer prefix")]
    TooLarge(u8),
    #[error("all VXLAN network identifiers are in use: remove a network")]
    VnisExhausted,
}

/// Allocates subnets for a network, see [`SubnetAllocator::choose`].
pub fn choose(state: &State, network: &Network) -> Result<Vec<Subnet>, Error> {
    SubnetAllocator::of(state).choose(network)
}

/// Replaces each requested subnet that only has a size with a free one from the address pools.
pub fn choose_by_size(state: &State, requested: &mut [AddressPool]) -> Result<(), Error> {
    if !requested.iter().any(AddressPool::is_only_size) {
        return Ok(());
    }
    let pools = Pools::of(state);
    let mut used = UsedRanges::of(state);
    for request in requested.iter().filter(|request| !request.is_only_size()) {
        used.add(request.subnet);
    }
    for request in requested.iter_mut().filter(|request| request.is_only_size()) {
        let size = request.subnet.prefix_len();
        let (of_family, family) = match request.subnet {
            IpNet::V4(_) => (&pools.v4, "IPv4"),
            IpNet::V6(_) => (&pools.v6, "IPv6"),
        };
        let fitting: Vec<SubnetPool> = of_family
            .iter()
            .filter(|pool| pool.base.prefix_len() <= size)
            .map(|pool| SubnetPool { base: pool.base, size })
            .collect();
        if fitting.is_empty() {
            return Err(Error::TooLarge(size));
        }
        request.subnet = used.allocate(&fitting, family)?;
    }
    Ok(())
}

/// Allocates subnets. It remembers its choices, so that they do not collide before they are stored.
#[derive(Debug)]
pub struct SubnetAllocator {
    pools: Pools,
    used: UsedRanges,
    /// Used VNIs and their networks.
    vnis: BTreeMap<u32, NetworkId>,
    /// The names of the stored networks, for [`Error::VniTaken`].
    names: BTreeMap<NetworkId, String>,
}

impl SubnetAllocator {
    /// Creates an allocator that knows the subnets of all stored networks.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let networks = || state.networks();
        let vnis = networks()
            .flat_map(|network| network.subnets.iter().map(|subnet| (subnet.vni, network.id)));
        Self {
            pools: Pools::of(state),
            used: UsedRanges::of(state),
            vnis: vnis.collect(),
            names: networks().map(|network| (network.id, network.spec.name.clone())).collect(),
        }
    }

    /// Allocates the subnets of a network. Returns the existing ones if it already has some.
    /// Node-local and config-only networks have none.
    pub fn choose(&mut self, network: &Network) -> Result<Vec<Subnet>, Error> {
        let needs_subnets =
            network.spec.driver == NetworkDriver::Overlay && !network.spec.config_only;
        if !network.subnets.is_empty() || !needs_subnets {
            return Ok(network.subnets.clone());
        }
        // The subnets of an address family that the user has requested, with their gateways.
        let requested = |is_family: fn(&IpNet) -> bool| {
            let pools = network.spec.pools.iter().filter(move |pool| is_family(&pool.subnet));
            pools.map(|pool| (pool.subnet, pool.gateway)).collect::<Vec<_>>()
        };
        let mut v4 = requested(|net| matches!(net, IpNet::V4(_)));
        let mut v6 = requested(|net| matches!(net, IpNet::V6(_)));
        if v4.is_empty() {
            let pools = if network.spec.ingress { &self.pools.ingress } else { &self.pools.v4 };
            v4.push((self.used.allocate(pools, "IPv4")?, None));
        }
        // Each IPv4 subnet gets an IPv6 subnet, with which it shares its VNI.
        while network.spec.ipv6 && v6.len() < v4.len() {
            v6.push((self.used.allocate(&self.pools.v6, "IPv6")?, None));
        }
        let vnis = self.allocate_vnis(network, v4.len())?;
        let to_subnet = |(subnet, gateway): (IpNet, Option<IpAddr>), vni| {
            let gateway = gateway
                .or_else(|| AddressRange::within(subnet, None).first())
                .expect("validation and pools leave no subnet without addresses");
            Subnet { subnet, gateway, vni }
        };
        let with_vnis = v4.into_iter().zip(&vnis).chain(v6.into_iter().zip(&vnis));
        Ok(with_vnis.map(|(choice, vni)| to_subnet(choice, *vni)).collect())
    }

    /// Allocates a VNI for each subnet: those requested by the user, then those after the highest
    /// used one, and finally the lowest free ones.
    fn allocate_vnis(&mut self, network: &Network, count: usize) -> Result<Vec<u32>, Error> {
        let listed =
            network.spec.options.get(VXLAN_IDS_OPTION).into_iter().flat_map(|list| list.split(','));
        // Validation has rejected values that are not numbers.
        let mut chosen: Vec<u32> = listed.filter_map(|id| id.trim().parse().ok()).collect();
        for vni in &chosen {
            if let Some(owner_id) = self.vnis.get(vni) {
                let owner = self.names.get(owner_id).cloned().unwrap_or_default();
                return Err(Error::VniTaken { vni: *vni, owner });
            }
        }
        let highest = self.vnis.last_key_value().map(|(vni, _)| *vni);
        let first_candidate = highest.map_or(VNI_MIN, |highest| (highest + 1).max(VNI_MIN));
        let mut candidates = (first_candidate..=VNI_MAX).chain(VNI_MIN..first_candidate);
        while chosen.len() < count {
            let next = candidates
                .find(|vni| !self.vnis.contains_key(vni) && !chosen.contains(vni))
                .ok_or(Error::VnisExhausted)?;
            chosen.push(next);
        }
        chosen.truncate(count);
        self.vnis.extend(chosen.iter().map(|vni| (*vni, network.id)));
        Ok(chosen)
    }
}

#[derive(Debug)]
struct Pools {
    v4: Vec<SubnetPool>,
    /// IPv4 pools of the ingress network.
    ingress: Vec<SubnetPool>,
    v6: Vec<SubnetPool>,
}

impl Pools {
    fn of(state: &State) -> Self {
        let cluster = state.cluster();
        let custom = cluster.map_or(&[][..], |cluster| &cluster.spec.network.pools);
        let (v4, v6) =
            custom.iter().partition::<Vec<SubnetPool>, _>(|pool| matches!(pool.base, IpNet::V4(_)));
        let or_default = |pools: &[SubnetPool], bases: &[IpNet], size| match pools {
            [] => bases.iter().map(|base| SubnetPool { base: *base, size }).collect(),
            pools => pools.to_vec(),
        };
        let local_prefix = unique_local(cluster.map(|cluster| cluster.id));
        Self {
            ingress: or_default(&v4, &[POOL_INGRESS.into()], PREFIX_LEN_INGRESS),
            v4: or_default(&v4, &POOLS_V4.map(IpNet::from), PREFIX_LEN_DEFAULT_V4),
            v6: or_default(&v6, &[local_prefix.into()], PREFIX_LEN_DEFAULT_V6),
        }
    }
}

/// The cluster's unique local IPv6 prefix (RFC 4193): `fd` and 40 bits derived from the cluster ID.
fn unique_local(cluster: Option<ClusterId>) -> Ipv6Net {
    // The ID is already random, so the hash (FNV-1a) only has to be short and must never change.
    const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;
    let text = cluster.map(|id| id.to_string()).unwrap_or_default();
    let add_byte = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    let hash = text.bytes().fold(FNV_OFFSET, add_byte);
    let global_id = u128::from(hash >> (64 - 40));
    Ipv6Net::new_assert(((0xfd_u128 << (128 - 8)) | (global_id << (128 - 48))).into(), 48)
}

/// Address ranges, each as the first and last address.
type Ranges = BTreeSet<(u128, u128)>;

/// Address ranges that networks and machines use.
#[derive(Debug, Default)]
struct UsedRanges {
    v4: Ranges,
    v6: Ranges,
    /// Surroundings of the machines' IPv4 subnets. Subnets are only allocated from these ranges if
    /// nothing else is free.
    nearby: Ranges,
}

impl UsedRanges {
    fn of(state: &State) -> Self {
        let mut used = Self::default();
        for network in state.networks() {
            let requested = network.spec.pools.iter().map(|pool| pool.subnet);
            let allocated = network.subnets.iter().map(|subnet| subnet.subnet);
            requested.chain(allocated).for_each(|net| used.add(net));
        }
        let descriptions = state.nodes().filter_map(|node| node.description.as_ref());
        for subnet in descriptions.flat_map(|description| description.network.used_subnets()) {
            // Class E subnets of nodes only count as nearby. Otherwise a malicious node could claim
            // the whole pool of the ingress network.
            if !is_class_e(&subnet) {
                used.add(subnet);
            }
            if let IpNet::V4(subnet) = subnet {
                let prefix_len = subnet.prefix_len().min(PREFIX_LEN_SURROUNDINGS);
                let around = Ipv4Net::new(subnet.addr(), prefix_len).expect("it is at most 32");
                used.nearby.insert(bounds(around.into()));
            }
        }
        used
    }

    fn add(&mut self, net: IpNet) {
        match net {
            IpNet::V4(_) => self.v4.insert(bounds(net)),
            IpNet::V6(_) => self.v6.insert(bounds(net)),
        };
    }

    /// Allocates the lowest free subnet of the pools.
    fn allocate(&mut self, pools: &[SubnetPool], family: &'static str) -> Result<IpNet, Error> {
        let used_or_nearby: Ranges = self.v4.union(&self.nearby).copied().collect();
        let find_free = |used_v4: &Ranges| {
            pools.iter().find_map(|pool| match pool.base {
                IpNet::V4(_) => lowest_free(*pool, used_v4),
                IpNet::V6(_) => lowest_free(*pool, &self.v6),
            })
        };
        if let Some(subnet) = find_free(&used_or_nearby).or_else(|| find_free(&self.v4)) {
            self.add(subnet);
            return Ok(subnet);
        }
        let texts: Vec<String> =
            pools.iter().map(|pool| format!("{} in /{}", pool.base, pool.size)).collect();
        Err(Error::Exhausted { family, pools: texts.join(", ") })
    }
}

/// The lowest subnet of a pool that overlaps with none of these ranges.
fn lowest_free(pool: SubnetPool, used: &Ranges) -> Option<IpNet> {
    let bits = u32::from(pool.base.max_prefix_len());
    let (mut start, end) = bounds(pool.base);
    let subnet_size = 1_u128 << (bits - u32::from(pool.size));
    // The ranges are ordered by their first address, so a single pass is sufficient.
    for (first, last) in used {
        if *last < start {
            continue;
        }
        if *first > start + (subnet_size - 1) {
            break;
        }
        // The next candidate is the first aligned subnet after the used range.
        start = (last / subnet_size).checked_add(1)?.checked_mul(subnet_size)?;
    }
    if start.checked_add(subnet_size - 1).is_none_or(|last| last > end) {
        return None;
    }
    let net = match pool.base {
        IpNet::V4(_) => Ipv4Net::new(u32::try_from(start).ok()?.into(), pool.size).ok()?.into(),
        IpNet::V6(_) => Ipv6Net::new(start.into(), pool.size).ok()?.into(),
    };
    Some(net)
}

fn bounds(net: IpNet) -> (u128, u128) {
    let number = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => address.into(),
    };
    (number(net.network()), number(net.broadcast()))
}

#[cfg(test)]
mod tests;
