//! `swarmctl stack config`

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;

use super::files::FileFlags;

/// Print the merged and checked Compose files
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack config -c shop.yml -c production.yml")]
pub(crate) struct Config {
    #[command(flatten)]
    files: FileFlags,
    /// Do not replace variables
    #[arg(long)]
    skip_interpolation: bool,
}

impl Config {
    pub(crate) fn run(self) -> Result<(), Error> {
        // The command takes no stack name, so the files or the directory provide it.
        let stack_name = None;
        let project = self.files.load(stack_name, self.skip_interpolation)?;
        Ok(output::write(&project.to_yaml())?)
    }
}
