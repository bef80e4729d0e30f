//! `swarmctl container`: local containers. As in Docker, most commands also exist at the top level.

mod create;
mod each;
mod elsewhere;
mod flags;
pub(crate) mod foreground;
mod inspect;
mod kill;
mod limits;
pub(crate) mod ls;
mod network;
pub(crate) mod new;
mod pause;
mod port;
mod ports;
mod prune;
mod rename;
mod rm;
mod run;
mod start;
mod stop;
pub(crate) mod task;
pub(crate) mod unsent;
mod update;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

pub use ls::is_running;

use crate::{attach, commit, cp, diff, exec, export, logs, stats, top, wait};

/// The subcommands of `swarmctl container`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Shared(SharedCommand),
    #[command(aliases = ["list", "ps"])]
    Ls(ls::Ps),
    Inspect(inspect::Inspect),
    Prune(prune::Prune),
    Update(update::Update),
}

/// Subcommands that also exist at the top level. Large flags and futures are boxed.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum SharedCommand {
    Attach(attach::Attach),
    Commit(commit::Commit),
    Cp(cp::Cp),
    Create(Box<create::Create>),
    Diff(diff::Diff),
    Exec(exec::Exec),
    Export(export::Export),
    Kill(kill::Kill),
    Logs(logs::Logs),
    Pause(pause::Pause),
    Port(port::Port),
    Rename(rename::Rename),
    Restart(stop::Restart),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Run(Box<run::Run>),
    Start(start::Start),
    Stats(stats::Stats),
    Stop(stop::Stop),
    Top(top::Top),
    Unpause(pause::Unpause),
    Wait(wait::Wait),
}

/// The container commands at the top level: the shared ones, and `ps`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum TopCommand {
    #[command(flatten)]
    Shared(SharedCommand),
    Ps(ls::Ps),
}
