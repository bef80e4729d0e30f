//! `swarmctl compose top`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local::State;

use super::existing::Existing;
use super::project::ProjectFlags;
use crate::top;

/// Display the running processes of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose top
  swarmctl compose top web")]
pub(super) struct Top {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl Top {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, &self.services).await?;
        for container in existing.containers() {
            if matches!(container.state(), State::Running | State::Paused) {
                output::line(&container.name)?;
                top::Top::of(&container.id).run(host).await?;
                output::line("")?;
            }
        }
        Ok(())
    }
}
