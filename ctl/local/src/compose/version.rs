//! `swarmctl compose version`

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::version::RELEASE;

/// Show the version of this program, by which scripts detect Compose
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose version")]
pub(super) struct Version {
    /// Only show the number
    #[arg(long)]
    short: bool,
}

impl Version {
    pub(super) fn run(self) -> Result<(), Error> {
        let prefix = if self.short { "" } else { "swarmctl compose version " };
        Ok(output::line(format_args!("{prefix}{RELEASE}"))?)
    }
}
