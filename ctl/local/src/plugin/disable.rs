//! `swarmctl plugin disable`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::DisablePluginRequest;

/// Disable a plugin
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin disable rclone")]
pub struct Disable {
    /// Plugin name or ID
    #[arg(value_name = "PLUGIN")]
    plugin: String,
    /// Disable it even if containers use its volumes, which they can lose
    #[arg(short, long)]
    force: bool,
}

impl Disable {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = DisablePluginRequest { name: self.plugin.clone(), force: self.force };
        host.connect().await?.plugins()?.disable(request).await?;
        Ok(output::line(self.plugin)?)
    }
}
