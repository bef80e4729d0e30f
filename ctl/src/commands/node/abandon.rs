//! `swarmctl node abandon`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::AbandonVolumesRequest;

/// Give up volumes that were lost with a node or its disk, so that their tasks start without the data
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node abandon n4 db

A task starts on a node that has a volume with this name, otherwise on an empty one.")]
pub(crate) struct Abandon {
    /// ID or hostname of the node, which can have been removed
    #[arg(value_name = "REMOVED_NODE")]
    node: String,
    /// Name of a volume
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

impl Abandon {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = AbandonVolumesRequest { key: self.node, volumes: self.volumes.clone() };
        let control = host.connect().await?.control();
        control.abandon_volumes(request).await?;
        Ok(self.volumes.iter().try_for_each(output::line)?)
    }
}
