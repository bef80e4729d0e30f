//! Validates the address pools of a cluster and its data path port, the UDP port for the traffic of
//! overlay networks. Neither can change later.

use ipnet::IpNet;
use types::cluster::ClusterNetworkSpec;
use types::network::DATA_PATH_PORT_DEFAULT;

use super::{Checked, Invalid, network};

/// Valid data path ports. Excludes privileged and ephemeral ports.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u16> = 1024..=49_151;
const POOLS_MAX: usize = 32;
/// Maximum prefix length of subnets, which has space for a gateway, a service and some tasks.
const PREFIX_MAX_V4: u8 = 29;
const PREFIX_MAX_V6: u8 = 112;

/// Validates the address pools and the data path of a new cluster.
pub fn cluster_network(spec: &ClusterNetworkSpec) -> Checked {
    if !DATA_PATH_PORTS.contains(&spec.data_path_port) {
        return Err(Invalid::new(
            "DataPathPort",
            format!(
                "{} is not a valid port: use 1024 to 49151; {DATA_PATH_PORT_DEFAULT} \
                 is the default",
                spec.data_path_port
            ),
        ));
    }
    if spec.pools.len() > POOLS_MAX {
        return Err(Invalid::new(
            "DefaultAddrPool",
            format!("{} pools exceed the limit of {POOLS_MAX}", spec.pools.len()),
        ));
    }
    for (index, pool) in spec.pools.iter().enumerate() {
        network::subnet("DefaultAddrPool", pool.base)?;
        let max = match pool.base {
            IpNet::V4(_) => PREFIX_MAX_V4,
            IpNet::V6(_) => PREFIX_MAX_V6,
        };
        // `size` is the prefix length of the subnets into which the pool is divided.
        if !(pool.base.prefix_len()..=max).contains(&pool.size) {
            return Err(Invalid::new(
                "SubnetSize",
                format!(
                    "invalid mask length {} for pool {}: it must be {} to {max}",
                    pool.size,
                    pool.base,
                    pool.base.prefix_len()
                ),
            ));
        }
        let mut earlier_pools = spec.pools[..index].iter().map(|other| other.base);
        let overlaps = |other: &IpNet| {
            other.contains(&pool.base.network()) || pool.base.contains(&other.network())
        };
        if let Some(other) = earlier_pools.find(overlaps) {
            return Err(Invalid::new(
                "DefaultAddrPool",
                format!("{} overlaps with {other}", pool.base),
            ));
        }
    }
    Ok(())
}
