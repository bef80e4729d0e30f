//! `swarmctl container create`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;

use super::new::CreationFlags;

/// Create a container without starting it
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "swarmctl container create [OPTIONS] IMAGE [COMMAND] [ARG]...",
    after_help = "Examples:
  swarmctl container create --volume data:/var/lib/postgresql --env-file db.env postgres:18
  swarmctl container start db"
)]
pub struct Create {
    /// No effect; accepted for compatibility with Docker
    #[arg(short, long, hide = true, value_name = "STREAM")]
    attach: Vec<String>,
    #[command(flatten)]
    new: CreationFlags,
}

impl Create {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let created = self.new.create(host, &connection).await?;
        Ok(output::line(created.id)?)
    }
}
