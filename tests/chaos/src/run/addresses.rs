//! Gives a manager another address.
//!
//! A node changes between its first address and a second one. The machine keeps both, because the
//! clients of the application use the first. The hub drops each new connection to the manager's port
//! at the address that is not in use. No loss of power removes that rule, and it has its own table,
//! so it does not interfere with partitions.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::Result;

use super::application::WORK_TIMEOUT;
use super::cluster::Cluster;

const MANAGER_PORT: u16 = 2377;
/// The distance from the first address of a node to its second one.
const SECOND_OFFSET: u32 = 100;
/// The old address is gone, so the user must outlast a whole group of faults.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The address that a node advertises, unless it is behind NAT.
pub(super) fn advertised(cluster: &Cluster, node: usize) -> IpAddr {
    let is_readdressed = cluster.roles().readdressed.contains(&node);
    match cluster.addresses[node] {
        IpAddr::V4(first) if is_readdressed => {
            Ipv4Addr::from_bits(first.to_bits() + SECOND_OFFSET).into()
        }
        first => first,
    }
}

/// The advertised address of a manager, with its port.
pub(super) fn manager_addr(cluster: &Cluster, manager: usize) -> String {
    format!("{}:{MANAGER_PORT}", advertised(cluster, manager))
}

/// Closes the advertised address of a manager, and repeats `swarm advertise` with its other address
/// until that succeeds.
pub(super) fn change(cluster: &Cluster, manager: usize) -> Result<()> {
    let old = advertised(cluster, manager);
    let was_readdressed = cluster.roles().readdressed.remove(&manager);
    if !was_readdressed {
        cluster.roles().readdressed.insert(manager);
    }
    let new = advertised(cluster, manager);
    cluster.lab().node(manager).net().ip(&format!("addr replace {new}/24 dev eth0"))?;
    // The hook sees the packets of other nodes, and those of the clients in the hub. Connections
    // that are already open end with the restart of the manager.
    let table = format!("bridge address{manager}");
    let script = format!(
        "add table {table}; flush table {table}; \
         add chain {table} closed {{ type filter hook postrouting priority 0; }}; \
         add rule {table} closed ip daddr {old} tcp dport {MANAGER_PORT} tcp flags syn drop"
    );
    cluster.hub.run("nft", &script)?;
    let line = format!("swarm advertise {new}");
    cluster.retry(CHANGE_TIMEOUT, || cluster.ctl_within(WORK_TIMEOUT, manager, &line)).map(drop)
}
