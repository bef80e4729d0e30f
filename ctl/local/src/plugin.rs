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
#[boxed::subcommands]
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
