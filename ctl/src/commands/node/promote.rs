//! `swarmctl node promote`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::node_spec::set_role;
use types::NodeRole;

/// Promote one or more workers to managers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node promote n2 n3")]
pub(crate) struct Promote {
    /// Node ID, hostname or unique ID prefix
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

impl Promote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        set_role(&host.connect().await?, &self.nodes, NodeRole::Manager).await
    }
}
