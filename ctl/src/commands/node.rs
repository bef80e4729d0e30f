//! `swarmctl node`: nodes of the swarm.

mod abandon;
mod add;
mod demote;
mod drain;
pub(crate) mod inspect;
mod ls;
mod promote;
mod ps;
pub(crate) mod reboot;
mod rm;
mod uninstall;
mod update;
pub(crate) mod update_spec;

use clap::Subcommand;

use crate::connection::connect::Host;
use crate::error::Error;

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
            Self::Add(command) => Box::pin(command.run(host)).await,
            Self::Demote(command) => command.run(host).await,
            Self::Inspect(command) => command.run(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Promote(command) => command.run(host).await,
            Self::Ps(command) => command.run(host).await,
            Self::Reboot(command) => Box::pin(command.run(host)).await,
            Self::Rm(command) => Box::pin(command.run(host)).await,
            Self::Update(command) => command.run(host).await,
        }
    }
}
