//! Checks that the UDP port of WireGuard is free before this machine enters a swarm.

use std::time::Duration;

use types::cluster::ClusterNetworkSpec;
use types::finding::Finding;
use worker::host_check::check_wireguard_port;

use crate::error::Error;

/// A node that has just left a swarm releases the port a moment later, so the check is repeated.
const RETRIES: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A warning if another program has the port.
pub(crate) async fn warning(port: u16) -> Option<Finding> {
    for _ in 0..RETRIES {
        check_wireguard_port(port)?;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    check_wireguard_port(port)
}

/// Like [`warning`], but fails for a new mesh, in which nothing works without the port.
pub(crate) async fn check_new(network: &ClusterNetworkSpec) -> Result<Option<Finding>, Error> {
    match warning(network.wireguard_port()).await {
        Some(Finding { problem, remedy, .. }) if network.mesh => {
            Err(Error::PortTaken { problem, remedy })
        }
        warning => Ok(warning),
    }
}
