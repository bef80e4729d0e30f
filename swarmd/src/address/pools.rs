//! Checks the address pools of a new swarm against the addresses of its first machine.

use ipnet::IpNet;
use types::address_conflict::overlap;
use types::cluster::SubnetPool;

use crate::Error;

/// The name of the pools in errors.
const FIELD: &str = "DefaultAddrPool";

/// Fails if a pool overlaps a subnet to which this machine has a route.
pub(crate) fn check(pools: &[SubnetPool]) -> Result<(), Error> {
    if pools.is_empty() {
        return Ok(());
    }
    let used = worker::machine_subnets().map_err(|error| Error::Field {
        field: FIELD,
        problem: format!("failed to read the routes of this machine: {error}"),
    })?;
    let uname = rustix::system::uname();
    check_overlap(pools, &used, &uname.nodename().to_string_lossy())
}

fn check_overlap(pools: &[SubnetPool], used: &[IpNet], hostname: &str) -> Result<(), Error> {
    for SubnetPool { base, .. } in pools {
        if let Some(subnet) = used.iter().find(|subnet| overlap(subnet, base)) {
            return Err(Error::Field {
                field: FIELD,
                problem: format!(
                    "{base} overlaps with {subnet}, which node {hostname} uses: choose another pool, \
                     or omit --default-addr-pool"
                ),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_with_addresses_of_the_machine_are_rejected() {
        let used: [IpNet; 2] = ["10.0.0.0/24", "fd00::/64"].map(|text| text.parse().unwrap());
        for (base, size, expected) in [
            ("10.1.0.0/16", 24, None),
            ("10.0.0.0/8", 24, Some("overlaps with 10.0.0.0/24, which node n1 uses")),
            ("10.0.0.64/26", 28, Some("10.0.0.64/26 overlaps")),
            ("fd00::/48", 64, Some("overlaps with fd00::/64")),
        ] {
            let base = base.parse().unwrap();
            let result = check_overlap(&[SubnetPool { base, size }], &used, "n1");
            match expected {
                Some(words) => assert!(result.unwrap_err().to_string().contains(words), "{base}"),
                None => result.unwrap(),
            }
        }
    }
}
