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
#[derive(Debug, Subcommand)]
pub enum TopCommand {
    #[command(flatten)]
    Shared(SharedCommand),
    Ps(ls::Ps),
}

impl Command {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Shared(command) => command.run(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Inspect(command) => command.run(host).await,
            Self::Prune(command) => command.run(host).await,
            Self::Update(command) => command.run(host).await,
        }
    }
}

impl SharedCommand {
    async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Attach(command) => command.run(host).await,
            Self::Commit(command) => command.run(host).await,
            Self::Cp(command) => Box::pin(command.run(host)).await,
            Self::Create(command) => Box::pin(command.run(host)).await,
            Self::Diff(command) => command.run(host).await,
            Self::Exec(command) => command.run(host).await,
            Self::Export(command) => command.run(host).await,
            Self::Kill(command) => command.run(host).await,
            Self::Logs(command) => command.run(host).await,
            Self::Pause(command) => command.run(host).await,
            Self::Port(command) => command.run(host).await,
            Self::Rename(command) => command.run(host).await,
            Self::Restart(command) => command.run(host).await,
            Self::Rm(command) => command.run(host).await,
            Self::Run(command) => Box::pin(command.run(host)).await,
            Self::Start(command) => command.run(host).await,
            Self::Stats(command) => command.run(host).await,
            Self::Stop(command) => command.run(host).await,
            Self::Top(command) => command.run(host).await,
            Self::Unpause(command) => command.run(host).await,
            Self::Wait(command) => command.run(host).await,
        }
    }
}

impl TopCommand {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Shared(command) => command.run(host).await,
            Self::Ps(command) => command.run(host).await,
        }
    }
}
