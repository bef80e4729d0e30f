//! `swarmctl plugin set`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::daemon::SetPluginRequest;

/// Change settings of a disabled plugin
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin set rclone RCLONE_VERBOSE=2 config.source=/etc/rclone args=--allow-other")]
pub struct Set {
    /// Plugin name or ID
    #[arg(value_name = "PLUGIN")]
    plugin: String,
    /// A variable, the source of a mount, the path of a device, or the arguments, by its name in `plugin inspect`
    #[arg(required = true, value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

impl Set {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = SetPluginRequest { name: self.plugin, settings: self.settings };
        host.connect().await?.plugins()?.set(request).await?;
        Ok(())
    }
}
