//! Keeps commands from taking a machine with a copy of a node's disk for that node.

use std::time::Duration;

use ctl_client::error::Error;
use types::reboot::BootId;

use crate::machine::Machine;
use crate::swarm::Swarm;

/// Time for which the swarm may try to reach the node. Many commands are meant for broken ones.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if another machine is the node whose identity `machine` has.
#[boxed::local_future]
pub async fn check(swarm: &Swarm, machine: &Machine) -> Result<(), Error> {
    let Some(status) = machine.membership() else { return Ok(()) };
    // A copy that has not reached the leader does not know what it is.
    let mut node_boot = None;
    if let Ok(node) = status.node_id.parse()
        && let Ok(Ok(found)) = tokio::time::timeout(STATUS_TIMEOUT, swarm.status(node)).await
    {
        node_boot = BootId::new(&found.boot_id);
    }
    let boots = node_boot.as_ref().zip(machine.facts.boot_id.as_ref());
    if status.is_copy || boots.is_some_and(|(of_node, own)| of_node != own) {
        return Err(Error::Failed(
            "another machine is its node, because one disk is a copy of the other: run `swarmctl \
             leave --force` on the copy, and repeat this command"
                .to_owned(),
        ));
    }
    Ok(())
}
