//! `swarmctl node rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::RemoveNodeRequest;
use types::cluster::{LostVolume, abandon_command};

use super::uninstall::{self, Confirmation};

/// Remove one or more nodes from the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node rm n4
  swarmctl node rm --force n4      Remove a node that is not down
  swarmctl node rm ssh://pi@home   Drain its node, and delete swarm and all volumes there")]
pub(crate) struct Rm {
    /// Node ID, hostname or unique ID prefix, or a machine as ssh://[USER@]HOST[:PORT]
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Remove nodes that are not down; tasks keep waiting for their data
    #[arg(short, long)]
    force: bool,
    /// Do not prompt before the volumes of a machine are deleted
    #[arg(short, long)]
    yes: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.nodes.iter().any(|key| key.starts_with("ssh://")) {
            if self.force {
                return Err(Error::Usage(
                    "--force cannot be used with ssh://: name the node instead".to_owned(),
                ));
            }
            if let Some(name) = self.nodes.iter().find(|key| !key.starts_with("ssh://")) {
                return Err(Error::Usage(format!(
                    "{name:?} is no ssh:// URL: remove nodes and machines in separate commands"
                )));
            }
            let machines = ctl_fleet::machine::parse_hosts(&self.nodes)?;
            let confirmation = if self.yes { Confirmation::Given } else { Confirmation::Needed };
            return Box::pin(uninstall::run(host, machines, confirmation)).await;
        }
        let control = host.connect().await?.control();
        // `each` prints the key of every removed node, and collects the errors of the others.
        output::each(self.nodes, async |key| {
            let request = RemoveNodeRequest { key, force: self.force };
            let response = control.remove_node(request).await?;
            output::warnings(&response.warnings);
            for name in &response.abandoned_volumes {
                output::note(format!(
                    "warning: volume {name} of this node is given up, so tasks can start on another \
                     copy or an empty one: if you need its data, scale their service to 0, and \
                     restore a backup or import an export from that machine"
                ));
            }
            for volume in response.lost_volumes.into_iter().flat_map(LostVolume::try_from) {
                let LostVolume { name, hostname, node } = &volume;
                let command = abandon_command(*node, &[name]);
                output::note(format!(
                    "warning: tasks keep waiting for volume {name} of node {hostname}: to start \
                     them without its data, run `{command}`; if the machine has joined again with \
                     the volume, they then get that copy"
                ));
            }
            Ok(())
        })
        .await
    }
}
