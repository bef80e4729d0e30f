//! `swarmctl node demote`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::node_spec::set_role;
use types::NodeRole;

/// Demote one or more managers to workers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node demote n3")]
pub(crate) struct Demote {
    /// Node ID, hostname or unique ID prefix
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

impl Demote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        set_role(&host.connect().await?, &self.nodes, NodeRole::Worker).await
    }
}
