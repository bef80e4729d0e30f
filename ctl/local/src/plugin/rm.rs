//! `swarmctl plugin rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::RemovePluginRequest;

/// Remove one or more plugins, with the files that they keep for themselves
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin rm rclone

To upgrade a plugin, remove it with --force and install it under the same name: its volumes stay.")]
pub struct Rm {
    /// Plugin name or ID
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
    /// Remove it even if it is enabled or has volumes, which containers can lose
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let client = host.connect().await?.plugins()?;
        let force = self.force;
        let remove = async |name| client.remove(RemovePluginRequest { name, force }).await;
        output::each(self.plugins, remove).await
    }
}
