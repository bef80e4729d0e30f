//! `swarmctl plugin enable`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::EnablePluginRequest;

/// Enable a plugin
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin enable rclone

An enabled plugin starts again when it exits, and after a reboot.")]
pub struct Enable {
    /// Plugin name or ID
    #[arg(value_name = "PLUGIN")]
    plugin: String,
    /// Time limit for each start of the plugin
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u32,
}

impl Enable {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let request =
            EnablePluginRequest { name: self.plugin.clone(), timeout_seconds: self.timeout };
        host.connect().await?.plugins()?.enable(request).await?;
        Ok(output::line(self.plugin)?)
    }
}
