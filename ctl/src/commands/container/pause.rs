//! `swarmctl container pause` and `unpause`

use clap::Args;
use proto::local::PauseRequest;

use super::each::{Otherwise, each};
use crate::connection::connect::Host;
use crate::error::Error;

/// Pause all processes within one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container pause web")]
pub(crate) struct Pause {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Unpause all processes within one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container unpause web")]
pub(crate) struct Unpause {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl Pause {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        pause(host, self.containers, true).await
    }
}

impl Unpause {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        pause(host, self.containers, false).await
    }
}

async fn pause(host: &Host, keys: Vec<String>, is_paused: bool) -> Result<(), Error> {
    let connection = host.connect().await?;
    each(&connection, keys, Otherwise::Fail, async |local, key| {
        local.pause(PauseRequest { key, is_paused }).await
    })
    .await
}
