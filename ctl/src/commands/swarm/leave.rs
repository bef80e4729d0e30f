//! `swarmctl leave`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::{LeaveRequest, ListVolumesRequest};

/// Leave the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl leave
  swarmctl leave --force      Force a manager to leave")]
pub(crate) struct Leave {
    /// Leave even if this node is a manager; the swarm can lose quorum
    #[arg(short, long)]
    force: bool,
}

impl Leave {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        // The node forgets the owners when it leaves. A damaged node must be able to leave too.
        let volumes = match connection.volumes()?.list(ListVolumesRequest::default()).await {
            Ok(response) => response.volumes,
            Err(status) if status.code() == tonic::Code::Unimplemented => vec![],
            Err(status) => {
                output::note(format_args!(
                    "warning: cannot check whether services have data on this node: {}",
                    Error::from(status)
                ));
                vec![]
            }
        };
        let left = connection.daemon()?.leave(LeaveRequest { force: self.force }).await?;
        output::line("Node left the swarm.")?;
        if !left.disconnected_containers.is_empty() {
            output::note(format_args!(
                "disconnected from its networks: {}",
                left.disconnected_containers.join(", ")
            ));
        }
        for volume in volumes.iter().filter(|volume| !volume.is_shared) {
            if let Some(holder) = volume.ownership().holder(&volume.labels) {
                output::note(format_args!(
                    "warning: volume {} has the data of {holder}, and stays on this machine",
                    volume.name
                ));
            }
        }
        Ok(())
    }
}
