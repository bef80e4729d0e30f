//! `swarmctl stack history`

use clap::Args;
use proto::control::list_deployments_request::Of;

use crate::commands::history::HistoryFlags;
use crate::connection::connect::Host;
use crate::error::Error;

/// List the last deployments of a stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack history shop
  swarmctl stack history --diff 3 shop")]
pub(crate) struct History {
    /// Stack name
    #[arg(value_name = "STACK")]
    name: String,
    #[command(flatten)]
    flags: HistoryFlags,
}

impl History {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        self.flags.run(host, Of::Stack(self.name)).await
    }
}
