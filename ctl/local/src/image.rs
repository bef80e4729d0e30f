//! `swarmctl image`: images of a node.

mod filter;
mod history;
mod import;
pub mod inspect;
mod load;
mod ls;
pub(crate) mod platform;
mod prune;
mod pull;
mod push;
mod rm;
mod save;
mod sign;
mod tag;
mod verify;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

use crate::build::Build;

pub(crate) use pull::{pull, user_credentials};
pub(crate) use push::Push;

/// The subcommands of `swarmctl image`. `Build` is boxed, because its flags and future are large.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Shared(SharedCommand),
    Build(Box<Build>),
    Inspect(inspect::Inspect),
    #[command(alias = "list")]
    Ls(ls::Ls),
    Prune(prune::Prune),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Sign(sign::Sign),
    Verify(verify::Verify),
}

/// Subcommands that also exist at the top level.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum SharedCommand {
    History(history::History),
    Import(import::Import),
    Load(load::Load),
    Pull(pull::Pull),
    Push(push::Push),
    Save(save::Save),
    Tag(tag::Tag),
}

/// The image commands that work without the word `image`, such as `swarmctl rmi`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum TopCommand {
    #[command(flatten)]
    Shared(SharedCommand),
    Images(ls::Ls),
    Rmi(rm::Rm),
}
