//! `swarmctl service rollback`

use clap::Args;

use super::update_spec::{SpecUpdate, write};
use super::wait::{Operation, WaitFlags};
use crate::commands::registry::ImageFlags;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Revert changes to a service's configuration
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service rollback web
  swarmctl service rollback web      A second rollback restores the update")]
pub(crate) struct Rollback {
    /// Name, ID or unique ID prefix
    service: String,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rollback {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let service = write(
            &connection,
            &self.service,
            &SpecUpdate::Previous,
            ImageFlags::default(),
        )
        .await?;
        output::line(&self.service)?;
        self.wait
            .wait(&connection, &service, Operation::Rollback)
            .await
    }
}
