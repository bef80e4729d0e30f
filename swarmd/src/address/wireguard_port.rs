//! Checks that WireGuard has its UDP port and its device before this machine enters a swarm.

use std::time::Duration;

use types::cluster::ClusterNetworkSpec;
use types::finding::{Check, Finding};
use types::network::WIREGUARD_PORT_DEFAULT;
use worker::Wireguard;
use worker::host_check::check_wireguard_port;

use crate::error::Error;

/// A node that has just left a swarm releases the port a moment later, so the check is repeated.
const RETRIES: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How many ports after the default one a new swarm tries.
const OTHER_PORTS: u16 = 100;

/// A warning if another program has the port.
pub(crate) async fn warning(port: u16) -> Option<Finding> {
    for _ in 0..RETRIES {
        check_wireguard_port(port)?;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    check_wireguard_port(port)
}

/// Like [`warning`], but fails.
pub(crate) async fn require_free(port: u16) -> Result<(), Error> {
    let taken = warning(port).await;
    taken.map_or(Ok(()), |Finding { problem, remedy, .. }| Err(Error::Tunnels { problem, remedy }))
}

/// Selects a free port for a new swarm, unless the user has named one. Returns a warning if it is
/// not the default, because firewalls must open it.
pub(crate) async fn choose(network: &mut ClusterNetworkSpec) -> Result<Option<Finding>, Error> {
    let is_named = network.wireguard_port.is_some();
    // The default is not stored, whether the user names it or not.
    network.wireguard_port.take_if(|port| *port == WIREGUARD_PORT_DEFAULT);
    let port = network.wireguard_port();
    let Some(taken) = warning(port).await else { return Ok(None) };
    let mut others = (1..=OTHER_PORTS).map(|offset| WIREGUARD_PORT_DEFAULT + offset);
    let free = others.find(|other| check_wireguard_port(*other).is_none());
    match free.filter(|_| !is_named) {
        Some(free) => {
            network.wireguard_port = Some(free);
            let problem =
                format!("another program uses {port}/udp, so the swarm encrypts on {free}/udp");
            let remedy = "open that port instead between the nodes";
            Ok(Some(Finding::warning(Check::Ports, problem, remedy)))
        }
        None if network.encrypt_all => {
            let remedy = "choose another --wireguard-port".to_owned();
            Err(Error::Tunnels { problem: taken.problem, remedy })
        }
        None => Ok(Some(taken)),
    }
}

/// Fails if no task could start on this machine in a swarm that encrypts all networks. `alternative`
/// is what the user can do instead of repairing the machine.
pub(crate) fn check_device(wireguard: Option<Wireguard>, alternative: &str) -> Result<(), Error> {
    let Some(Finding { problem, remedy, .. }) = wireguard.and_then(Wireguard::missing_device)
    else {
        return Ok(());
    };
    Err(Error::Tunnels { problem, remedy: format!("{remedy}; {alternative}") })
}
