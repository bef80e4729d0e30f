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
#[boxed::subcommands]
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
