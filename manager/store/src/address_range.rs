//! Allocatable addresses of a subnet, and the order in which they are allocated.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use types::Network;
use types::network::Subnet;

/// The addresses of a subnet that can be allocated. No method counts or returns reserved ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressRange {
    is_v4: bool,
    /// The bounds as numbers. The range is empty if the lowest is greater than the highest.
    lowest: u128,
    highest: u128,
    /// Addresses in the range that are never allocated: the gateway, and the auxiliary ones of
    /// `--aux-address`.
    reserved: BTreeSet<u128>,
}

impl AddressRange {
    /// The range of a network's subnet. This is the IP range chosen by the user, without the
    /// network address, the broadcast address, the gateway and auxiliary addresses.
    #[must_use]
    pub fn of(network: &Network, subnet: &Subnet) -> Self {
        let pool = network.spec.pools.iter().find(|pool| pool.subnet == subnet.subnet);
        Self::without_reserved(network, subnet, pool.and_then(|pool| pool.range))
    }

    /// The addresses that a user can choose for a service, which need not be in the IP range.
    #[must_use]
    pub fn for_fixed(network: &Network, subnet: &Subnet) -> Self {
        Self::without_reserved(network, subnet, None)
    }

    fn without_reserved(network: &Network, subnet: &Subnet, ip_range: Option<IpNet>) -> Self {
        let pool = network.spec.pools.iter().find(|pool| pool.subnet == subnet.subnet);
        let mut range = Self::within(subnet.subnet, ip_range);
        let aux = pool.into_iter().flat_map(|pool| pool.aux.values().copied());
        for address in aux.chain([subnet.gateway]) {
            if range.contains(address) {
                range.reserved.insert(to_number(address));
            }
        }
        range
    }

    /// The host addresses of `ip_range`, or of the whole subnet.
    #[must_use]
    pub fn within(subnet: IpNet, ip_range: Option<IpNet>) -> Self {
        let (low, high) = host_bounds(subnet);
        let ip_range = ip_range.unwrap_or(subnet);
        Self {
            is_v4: matches!(subnet, IpNet::V4(_)),
            lowest: low.max(to_number(ip_range.network())),
            highest: high.min(to_number(ip_range.broadcast())),
            reserved: BTreeSet::new(),
        }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.is_v4
            && (self.lowest..=self.highest).contains(&to_number(address))
            && !self.reserved.contains(&to_number(address))
    }

    pub fn count(&self) -> u128 {
        if self.lowest > self.highest {
            return 0;
        }
        (self.highest - self.lowest).saturating_add(1) - self.reserved.len() as u128
    }

    pub fn first(&self) -> Option<IpAddr> {
        self.after(None).next()
    }

    /// All addresses once, in a circle that starts after `previous`, or else at the first address.
    pub fn after(&self, previous: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let start = previous
            .map(|previous| to_number(previous).saturating_add(1))
            .filter(|start| (self.lowest..=self.highest).contains(start))
            .unwrap_or(self.lowest);
        // The limit only matters for an empty range, whose `start` is beyond its end.
        let wrapped = self.lowest..start.min(self.highest.saturating_add(1));
        (start..=self.highest)
            .chain(wrapped)
            .filter(|number| !self.reserved.contains(number))
            .map(|number| self.to_address(number))
    }

    fn to_address(&self, number: u128) -> IpAddr {
        if self.is_v4 {
            let bits = u32::try_from(number).expect("numbers of IPv4 ranges have 32 bits");
            Ipv4Addr::from(bits).into()
        } else {
            Ipv6Addr::from(number).into()
        }
    }
}

/// First and last host address of a subnet. Excludes the network address (IPv4) or the
/// subnet-router anycast address (IPv6), and the IPv4 broadcast address.
fn host_bounds(subnet: IpNet) -> (u128, u128) {
    let low = to_number(subnet.network());
    let high = to_number(subnet.broadcast());
    match subnet {
        // Point-to-point links (RFC 3021) and single addresses have no network or broadcast
        // address, so all their addresses are for hosts.
        IpNet::V4(net) if net.prefix_len() >= 31 => (low, high),
        IpNet::V4(_) => (low + 1, high - 1),
        IpNet::V6(net) if net.prefix_len() >= 127 => (low, high),
        IpNet::V6(_) => (low + 1, high),
    }
}

fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_order(range: &AddressRange, after: Option<&str>) -> Vec<String> {
        let previous = after.map(|text| text.parse().unwrap());
        range.after(previous).map(|address| address.to_string()).collect()
    }

    fn range_of(cidr: &str, ip_range: Option<&str>, gateway: &str, aux: &[&str]) -> AddressRange {
        let subnet: IpNet = cidr.parse().unwrap();
        let pool = types::network::AddressPool {
            subnet,
            range: ip_range.map(|text| text.parse().unwrap()),
            gateway: None,
            aux: aux.iter().map(|text| ((*text).to_owned(), text.parse().unwrap())).collect(),
        };
        let network = Network {
            id: types::NetworkId::from_number(1),
            meta: types::Meta::default(),
            spec: types::NetworkSpec { pools: vec![pool], ..Default::default() },
            subnets: vec![],
        };
        let gateway = gateway.parse().unwrap();
        AddressRange::of(&network, &Subnet { subnet, gateway, vni: types::network::VNI_MIN })
    }

    #[test]
    fn allocation_order_continues_after_last_and_wraps() {
        let range = range_of("10.0.0.0/29", None, "10.0.0.1", &["10.0.0.4"]);
        assert_eq!(range.count(), 4);
        let all = ["10.0.0.2", "10.0.0.3", "10.0.0.5", "10.0.0.6"];
        assert_eq!(in_order(&range, None), all);
        assert_eq!(
            in_order(&range, Some("10.0.0.3")),
            ["10.0.0.5", "10.0.0.6", "10.0.0.2", "10.0.0.3"]
        );
        assert_eq!(in_order(&range, Some("10.0.0.6")), all, "wraps at the end");
        assert_eq!(in_order(&range, Some("192.168.0.1")), all, "not of this subnet");
        assert!(!range.contains("10.0.0.7".parse().unwrap()), "broadcast");
        assert!(!range.contains("10.0.0.1".parse().unwrap()), "gateway");
    }

    #[test]
    fn ip_range_limits_addresses() {
        let range = range_of("10.1.0.0/16", Some("10.1.2.0/30"), "10.1.0.1", &[]);
        assert_eq!(in_order(&range, None), ["10.1.2.0", "10.1.2.1", "10.1.2.2", "10.1.2.3"]);
        let at_end = range_of("10.1.0.0/24", Some("10.1.0.252/30"), "10.1.0.1", &[]);
        assert_eq!(in_order(&at_end, None), ["10.1.0.252", "10.1.0.253", "10.1.0.254"]);
    }

    #[test]
    fn ipv6_range_includes_last_address() {
        let range = range_of("fd00::/125", None, "fd00::1", &[]);
        assert_eq!(range.count(), 6);
        assert_eq!(in_order(&range, None).first().unwrap(), "fd00::2");
        assert_eq!(in_order(&range, None).last().unwrap(), "fd00::7");
        let large = range_of("fd00::/64", None, "fd00::1", &[]);
        assert_eq!(large.count(), (1 << 64) - 2);
        assert_eq!(large.first().unwrap().to_string(), "fd00::2");
    }

    #[test]
    fn smallest_subnets_have_expected_sizes() {
        assert_eq!(range_of("10.0.0.0/32", None, "10.0.0.1", &[]).count(), 1, "gateway outside");
        assert_eq!(range_of("10.0.0.0/31", None, "10.0.0.0", &[]).count(), 1, "gateway inside");
        assert_eq!(range_of("10.0.0.0/30", None, "10.0.0.1", &[]).count(), 1, "two host addresses");
        let exhausted = range_of("10.0.0.0/30", None, "10.0.0.1", &["10.0.0.2"]);
        assert_eq!((exhausted.count(), exhausted.first()), (0, None));
    }
}
