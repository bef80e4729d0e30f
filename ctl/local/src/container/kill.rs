//! `swarmctl container kill`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::KillRequest;
use types::container_spec::Signal;

use super::each::{Fallback, for_each_container};

/// Kill one or more running containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container kill web
  swarmctl container kill --signal SIGHUP web
  swarmctl kill web.3                 A task of any node, which its service replaces")]
pub struct Kill {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    /// Signal to send
    #[arg(short, long, default_value = "SIGKILL")]
    signal: String,
}

impl Kill {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        // A name that selects no local container can select a task, which then gets the signal.
        let fallback = Fallback::KillTask(parse_signal(&self.signal)?);
        for_each_container(&connection, self.containers, fallback, async |client, key| {
            client.kill(KillRequest { key, signal: self.signal.clone() }).await
        })
        .await
    }
}

pub(super) fn parse_signal(text: &str) -> Result<Signal, Error> {
    let invalid = |problem| Error::Failed(format!("Invalid signal: {problem}"));
    text.parse().map_err(invalid)
}
