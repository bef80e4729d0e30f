//! `swarmctl node rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_local::volume::all_nodes::of_managers;
use proto::control::RemoveNodeRequest;
use types::cluster::{LostVolume, abandon_command};
use types::volume_view::VolumeView;

use super::uninstall::{self, Confirmation};

/// Remove one or more nodes from the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node rm n4
  swarmctl node rm --force n4      Remove a node that is not down, or give up its volumes
  swarmctl node rm ssh://pi@home   Drain its node, and delete swarm and all volumes there")]
pub(crate) struct Rm {
    /// Node ID, hostname or unique ID prefix, or a machine as ssh://[USER@]HOST[:PORT]
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Remove nodes that are not down, and let their tasks start on empty volumes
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
        let connection = host.connect().await?;
        let control = connection.control();
        let known = if self.force { of_managers(&connection).await? } else { None };
        // `each` prints the key of every removed node, and collects the errors of the others.
        output::each(self.nodes, async |key| {
            let request = RemoveNodeRequest { key, force: self.force };
            let response = control.remove_node(request).await?;
            let volumes = known.iter().flat_map(|known| &known.volumes);
            let of_node =
                volumes.filter(|volume| volume.node.is_some_and(|id| id.as_str() == response.id));
            of_node.filter_map(abandonment_warning).for_each(output::note);
            for volume in response.lost_volumes.into_iter().flat_map(LostVolume::try_from) {
                let LostVolume { name, hostname, node } = &volume;
                let command = abandon_command(*node, &[name]);
                output::note(format!(
                    "warning: tasks keep waiting for volume {name} of node {hostname}: to start \
                     them without its data, run `{command}`"
                ));
            }
            Ok(())
        })
        .await
    }
}

/// Names a volume that `--force` has given up, if a replica has used it.
fn abandonment_warning(volume: &VolumeView) -> Option<String> {
    // The slot 0 is that of a global service, whose task ends with its node.
    let owner = volume.owners.iter().find(|owner| owner.slots.iter().any(|slot| *slot > 0))?;
    (!volume.is_shared).then(|| {
        format!(
            "warning: service {} no longer has the data of volume {} on this node: if you need it, \
             scale the service to 0, and restore a backup or import an export from that machine",
            owner.service_name, volume.name
        )
    })
}
