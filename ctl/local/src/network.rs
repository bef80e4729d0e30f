//! `swarmctl network`: networks of the swarm and of the local node.

mod connect;
mod create;
pub mod inspect;
mod ls;
mod prune;
mod rm;
pub(crate) mod scopes;
mod verify;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

/// The subcommands of `swarmctl network`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum Command {
    Connect(connect::Connect),
    Create(create::Create),
    Disconnect(connect::Disconnect),
    Inspect(inspect::Inspect),
    #[command(alias = "list")]
    Ls(ls::Ls),
    Prune(prune::Prune),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Verify(verify::Verify),
}
