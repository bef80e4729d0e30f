//! `swarmctl node demote`

use clap::Args;
use types::NodeRole;

use super::update_spec::set_role;
use crate::connection::connect::Host;
use crate::error::Error;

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
