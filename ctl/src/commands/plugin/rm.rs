//! `swarmctl plugin rm`

use clap::Args;
use proto::daemon::RemovePluginRequest;

use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Remove one or more plugins, with the files that they keep for themselves
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin rm rclone

To upgrade a plugin, remove it with --force and install it under the same name: its volumes stay.")]
pub(crate) struct Rm {
    /// Plugin name or ID
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
    /// Remove it even if it is enabled or has volumes, which containers can lose
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let plugins = host.connect().await?.plugins()?;
        let mut errors = vec![];
        for name in self.plugins {
            let request = RemovePluginRequest { name: name.clone(), force: self.force };
            match plugins.remove(request).await {
                Ok(_) => output::line(name)?,
                Err(status) => errors.push(status.into()),
            }
        }
        Error::join(errors)
    }
}
