//! `swarmctl plugin inspect`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::format::Format;
use ctl_client::output::object::{parse, print_each};
use proto::daemon::InspectPluginRequest;

/// Display detailed information on one or more plugins
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin inspect rclone
  swarmctl plugin inspect --format '{{.Settings.Env}}' rclone")]
pub struct Inspect {
    /// Plugin name or ID
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
    /// Format output as json or a Go template such as {{.Enabled}}
    #[arg(short, long)]
    format: Option<Format>,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let plugins = host.connect().await?.plugins()?;
        let find = async |name| {
            let found = plugins.inspect(InspectPluginRequest { name }).await?;
            parse(&found.plugin)
        };
        print_each(self.plugins, self.format.as_ref(), find).await
    }
}
