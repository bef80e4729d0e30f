//! Validates the address pools of a cluster and its UDP ports for the traffic of overlay networks.
//! None of them can change later.

use ipnet::IpNet;
use types::address_conflict::overlap;
use types::cluster::ClusterNetworkSpec;
use types::network::{DATA_PATH_PORT_DEFAULT, GOSSIP_PORT};

use super::{Checked, Invalid, check_count, network};

/// Valid data path ports. Excludes privileged and ephemeral ports.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u16> = 1024..=49_151;
const DNS_PORT: u16 = 53;
const POOLS_FIELD: &str = "DefaultAddrPool";
const POOLS_MAX: usize = 32;
/// Maximum prefix length of subnets, which has space for a gateway, a service and some tasks.
const PREFIX_MAX_V4: u8 = 29;
/// Maximum prefix length of IPv6 subnets, which leaves 16 bits for hosts.
const PREFIX_MAX_V6: u8 = 112;

/// Privileged ports are valid, because some networks let only 443/udp pass.
fn wireguard_port(spec: &ClusterNetworkSpec) -> Checked {
    let Some(port) = spec.wireguard_port else { return Ok(()) };
    let problem = match port {
        0 => "0 is not a valid port: use 1 to 65535".to_owned(),
        DNS_PORT => format!("nodes need {port}/udp for DNS"),
        GOSSIP_PORT => format!("nodes need {port}/udp for gossip"),
        // Inside the kernel's tunnels, VXLAN always has its default port.
        _ if [spec.data_path_port, DATA_PATH_PORT_DEFAULT].contains(&port) => {
            format!("nodes need {port}/udp for VXLAN")
        }
        _ => return Ok(()),
    };
    Err(Invalid::new("WireguardPort", problem))
}

/// Validates the address pools and the data path of a new cluster.
pub fn cluster_network(spec: &ClusterNetworkSpec) -> Checked {
    let port = spec.data_path_port;
    if !DATA_PATH_PORTS.contains(&port) {
        let (first, last) = DATA_PATH_PORTS.into_inner();
        let problem = format!(
            "{port} is not a valid port: use {first} to {last}; {DATA_PATH_PORT_DEFAULT} is the \
             default"
        );
        return Err(Invalid::new("DataPathPort", problem));
    }
    wireguard_port(spec)?;
    check_count(POOLS_FIELD, spec.pools.len(), "pools", POOLS_MAX)?;
    for (index, pool) in spec.pools.iter().enumerate() {
        let base = pool.base;
        network::check_subnet(POOLS_FIELD, base)?;
        let prefix_min = base.prefix_len();
        let prefix_max = match base {
            IpNet::V4(_) => PREFIX_MAX_V4,
            IpNet::V6(_) => PREFIX_MAX_V6,
        };
        // `size` is the prefix length of the subnets into which the pool is divided.
        if !(prefix_min..=prefix_max).contains(&pool.size) {
            let problem = format!(
                "invalid mask length {} for pool {base}: it must be {prefix_min} to {prefix_max}",
                pool.size
            );
            return Err(Invalid::new("SubnetSize", problem));
        }
        let mut earlier_pools = spec.pools[..index].iter().map(|other| other.base);
        if let Some(other) = earlier_pools.find(|other| overlap(other, &base)) {
            return Err(Invalid::new(POOLS_FIELD, format!("{base} overlaps with {other}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wireguard_needs_a_port_of_its_own() {
        for port in [0, 53, 443, 4789, 7789, 7946, 51_821] {
            let spec = ClusterNetworkSpec {
                data_path_port: 7789,
                wireguard_port: Some(port),
                ..ClusterNetworkSpec::default()
            };
            assert_eq!(cluster_network(&spec).is_ok(), [443, 51_821].contains(&port), "{port}");
        }
    }
}
