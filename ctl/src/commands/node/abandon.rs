//! `swarmctl node abandon`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::{node_spec, output};
use proto::control::AbandonVolumesRequest;
use proto::daemon::RemoveVolumeRequest;

/// Give up volumes that were lost with a node or its disk, so that their tasks start without the data
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node abandon n4 db
  swarmctl node abandon n4 /srv/db

A task starts on a node that has a volume with this name, otherwise on an empty one.")]
pub(crate) struct Abandon {
    /// ID or hostname of the node, which can have been removed
    #[arg(value_name = "REMOVED_NODE")]
    node: String,
    /// Name of a volume, or absolute path of a bind mount
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

impl Abandon {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut volumes = self.volumes.clone();
        // Only the node itself knows which of its paths are missing.
        if volumes.iter().any(|name| name.starts_with('/')) {
            match node_spec::read(&connection, &self.node).await {
                Ok(node) => {
                    let client = connection.on_node(node.id.as_str()).volumes()?;
                    for name in Vec::from_iter(volumes.extract_if(.., |name| name.starts_with('/')))
                    {
                        client.remove(RemoveVolumeRequest { name, force: false }).await?;
                    }
                }
                Err(error) if error.is_missing() => {}
                Err(error) => return Err(error),
            }
        }
        if !volumes.is_empty() {
            let request = AbandonVolumesRequest { key: self.node, volumes };
            connection.control().abandon_volumes(request).await?;
        }
        Ok(self.volumes.iter().try_for_each(output::line)?)
    }
}
