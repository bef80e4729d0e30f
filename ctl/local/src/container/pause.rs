//! `swarmctl container pause` and `unpause`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::PauseRequest;

use super::each::{Fallback, for_each_container};

/// Pause all processes within one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container pause web")]
pub struct Pause {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Unpause all processes within one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container unpause web")]
pub struct Unpause {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl Pause {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        send(host, self.containers, |key| PauseRequest { key, is_paused: true }).await
    }
}

impl Unpause {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        send(host, self.containers, |key| PauseRequest { key, is_paused: false }).await
    }
}

async fn send(
    host: &Host,
    keys: Vec<String>,
    request: fn(String) -> PauseRequest,
) -> Result<(), Error> {
    let connection = host.connect().await?;
    for_each_container(&connection, keys, Fallback::Fail, async |local, key| {
        local.pause(request(key)).await
    })
    .await
}
