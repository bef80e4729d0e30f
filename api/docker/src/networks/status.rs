//! The field `Status` of a network: the used and free addresses of its subnets. As in Docker, the
//! gateway and the addresses that no host can have count as used.

use std::collections::BTreeSet;
use std::net::IpAddr;

use control_api::NetworkView;
use ipnet::IpNet;
use serde_json::{Map, Value, json};
use types::network::AddressPool;

use crate::wire::network::Network;

struct Usage {
    subnet: IpNet,
    used: u128,
    free: u128,
}

pub(super) fn of_local(pools: &[AddressPool], network: &Network) -> Value {
    let addresses: Vec<IpAddr> = network
        .containers
        .values()
        .flat_map(|endpoint| [&endpoint.ipv4_address, &endpoint.ipv6_address])
        .filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr()))
        .collect();
    to_json(pools.iter().map(|pool| usage_of(pool, &addresses)))
}

pub(super) fn of_cluster(view: &NetworkView) -> Value {
    to_json(view.network.subnets.iter().zip(&view.subnets).map(|(subnet, usage)| {
        // The subnet's own address and the gateway, and with IPv4 the broadcast address.
        let reserved = 2 + u128::from(subnet.gateway.is_ipv4());
        let used = usage.addresses.saturating_sub(usage.free) + reserved;
        Usage { subnet: subnet.subnet, used, free: usage.free }
    }))
}

fn usage_of(pool: &AddressPool, of_containers: &[IpAddr]) -> Usage {
    let subnet = pool.subnet;
    let mut used = BTreeSet::from([subnet.network()]);
    used.extend(Some(subnet.broadcast()).filter(IpAddr::is_ipv4));
    used.extend(pool.gateway.iter().chain(pool.aux.values()).chain(of_containers));
    let used_in = |net: IpNet| used.iter().filter(|address| net.contains(*address)).count() as u128;
    let range = pool.range.unwrap_or(subnet);
    let size = 2_u128.saturating_pow(u32::from(range.max_prefix_len() - range.prefix_len()));
    Usage { subnet, used: used_in(subnet), free: size - used_in(range) }
}

fn to_json(subnets: impl Iterator<Item = Usage>) -> Value {
    let number = |count: u128| u64::try_from(count).unwrap_or(u64::MAX);
    let entry = |usage: Usage| {
        let counts =
            json!({"IPsInUse": number(usage.used), "DynamicIPsAvailable": number(usage.free)});
        (usage.subnet.to_string(), counts)
    };
    let by_subnet: Map<String, Value> = subnets.map(entry).collect();
    json!({"IPAM": {"Subnets": by_subnet}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_range_are_free() {
        let pool = AddressPool {
            subnet: "10.1.0.0/24".parse().unwrap(),
            range: "10.1.0.64/26".parse().ok(),
            gateway: "10.1.0.1".parse().ok(),
            aux: [].into(),
        };
        let usage = usage_of(&pool, &["10.1.0.70", "10.2.0.70"].map(|text| text.parse().unwrap()));
        assert_eq!((usage.used, usage.free), (4, 63));
    }
}
