//! `swarmctl service rollback`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;

use super::update_spec::{self, SpecUpdate};
use super::wait::{Operation, WaitFlags};
use crate::commands::registry::ImageFlags;

/// Revert changes to a service's configuration
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service rollback web
  swarmctl service rollback web      A second rollback restores the update
  swarmctl service rollback --to 3 web")]
pub(crate) struct Rollback {
    /// Name, ID or unique ID prefix
    service: String,
    /// Return to this deployment of `service history` instead of the previous spec
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rollback {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let update = self.to.map_or(SpecUpdate::Previous, SpecUpdate::Deployment);
        let service =
            update_spec::write(&connection, &self.service, &update, ImageFlags::default()).await?;
        output::line(&self.service)?;
        self.wait.wait(&connection, &service, Operation::Rollback).await
    }
}
