//! `swarmctl swarm advertise`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_fleet::swarm::{OUTAGE_MAX, retry};
use proto::control::GetNodeRequest;
use proto::daemon::{AdvertiseRequest, GetStatusRequest, GetStatusResponse};
use proto::objects::NodeRole;

/// Display or replace the addresses at which other nodes reach this manager
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl swarm advertise
  swarmctl swarm advertise --all                 Add all addresses of the machine
  swarmctl swarm advertise --all 203.0.113.7     The public address has changed
  swarmctl -H ssh://root@m2 swarm advertise 10.0.0.2 2001:db8::2

Nodes try all addresses, and prefer the first. The manager listens on all of them, whatever its
--listen-addr was. Containers keep running during a change.")]
pub(crate) struct Advertise {
    /// The new list [default: display the current one]
    #[arg(value_name = "IP|INTERFACE[:PORT]")]
    addrs: Vec<String>,
    /// Also list all addresses that the machine has, now and later
    #[arg(long)]
    all: bool,
}

impl Advertise {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
        if status.node_id.is_empty() {
            return Err(Error::Failed("this node is not part of a swarm".to_owned()));
        }
        let list = if self.addrs.is_empty() && !self.all {
            listed(&status)
        } else {
            let request = AdvertiseRequest { addrs: self.addrs, list_own_addresses: self.all };
            replace(&connection, &status, request).await?
        };
        Ok(output::text(list.join("\n"))?)
    }
}

/// The addresses of a node. Its list is empty until it has started.
pub(super) fn listed(status: &GetStatusResponse) -> Vec<String> {
    if status.listed_addrs.is_empty() {
        return vec![status.advertise_addr.clone()];
    }
    status.listed_addrs.clone()
}

/// Replaces the list of the node that has this `status`, and waits until the swarm has stored it.
pub(super) async fn replace(
    connection: &Connection,
    status: &GetStatusResponse,
    request: AdvertiseRequest,
) -> Result<Vec<String>, Error> {
    let response = connection.daemon()?.advertise(request).await?;
    for addr in &response.foreign_addrs {
        output::note(format_args!(
            "note: the machine does not listen at {addr}, so a NAT must forward it"
        ));
    }
    // A worker has no control API, and only uses its list once it is promoted.
    if status.role() == NodeRole::Manager {
        retry(OUTAGE_MAX, async || {
            let request = GetNodeRequest { key: status.node_id.clone() };
            let view = connection.control().get_node(request).await?.into_view()?;
            if view.node.manager_addresses() == response.listed_addrs {
                return Ok(());
            }
            Err(Error::Failed(
                "the manager uses the new addresses, but the swarm has not stored them: let the \
                 other managers reach the first one; if it is wrong, repeat the command with the \
                 right one"
                    .to_owned(),
            ))
        })
        .await?;
    }
    Ok(response.listed_addrs)
}
