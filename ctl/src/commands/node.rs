//! `swarmctl node`: nodes of the swarm.

mod abandon;
mod demote;
mod drain;
pub(crate) mod inspect;
mod ls;
mod promote;
mod ps;
mod rm;
mod uninstall;
mod update;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_fleet::{add, reboot};

/// The subcommands of `swarmctl node`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Abandon(abandon::Abandon),
    Add(add::Add),
    Demote(demote::Demote),
    Inspect(inspect::Inspect),
    #[command(alias = "list")]
    Ls(ls::Ls),
    Promote(promote::Promote),
    Ps(ps::Ps),
    Reboot(reboot::Reboot),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Update(update::Update),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Abandon(command) => command.run(host).await,
            Self::Add(command) => command.run(host).await,
            Self::Demote(command) => command.run(host).await,
            Self::Inspect(command) => command.run(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Promote(command) => command.run(host).await,
            Self::Ps(command) => command.run(host).await,
            Self::Reboot(command) => command.run(host).await,
            Self::Rm(command) => Box::pin(command.run(host)).await,
            Self::Update(command) => command.run(host).await,
        }
    }
}
