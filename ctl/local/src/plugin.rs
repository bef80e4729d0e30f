//! `swarmctl plugin`: managed volume plugins of a node.

mod disable;
mod enable;
mod inspect;
mod install;
mod ls;
mod rm;
mod set;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

/// The subcommands of `swarmctl plugin`.
#[derive(Debug, Subcommand)]
pub enum Command {
    Disable(disable::Disable),
    Enable(enable::Enable),
    Inspect(inspect::Inspect),
    Install(install::Install),
    #[command(alias = "list")]
    Ls(ls::Ls),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Set(set::Set),
}

impl Command {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Disable(command) => command.run(host).await,
            Self::Enable(command) => command.run(host).await,
            Self::Inspect(command) => command.run(host).await,
            Self::Install(command) => command.run(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Rm(command) => command.run(host).await,
            Self::Set(command) => command.run(host).await,
        }
    }
}
