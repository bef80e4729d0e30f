//! `swarmctl plugin disable`

use clap::Args;
use proto::daemon::DisablePluginRequest;

use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Disable a plugin
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin disable rclone")]
pub(crate) struct Disable {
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
