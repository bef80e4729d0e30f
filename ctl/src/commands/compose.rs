//! `swarmctl compose`: applications of compose files as containers of this node, without a swarm.

mod application;
mod build;
mod change;
mod contents;
mod dependency;
mod down;
mod exec;
pub(crate) mod files;
mod follow;
mod interrupts;
mod logs;
mod network;
mod plan;
mod project;
mod ps;
mod restart;
mod run;
mod undo;
mod up;
mod volumes;

use clap::{Args, Subcommand};

use crate::connection::connect::Host;
use crate::error::Error;
use project::ProjectFlags;

/// Run the application of a compose file on this machine, in a swarm or not
#[derive(Args, Debug)]
pub(crate) struct Compose {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(up::Up),
    Build(build::Build),
    Down(down::Down),
    Ps(Box<ps::Ps>),
    Logs(logs::Logs),
    Exec(exec::Exec),
    Run(run::Run),
    Restart(restart::Restart),
}

impl Compose {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let project = self.project;
        match self.command {
            Command::Up(command) => command.run(host, &project).await,
            Command::Build(command) => command.run(host, &project).await,
            Command::Down(command) => command.run(host, &project).await,
            Command::Ps(command) => command.run(host, &project).await,
            Command::Logs(command) => command.run(host, &project).await,
            Command::Exec(command) => command.run(host, &project).await,
            Command::Run(command) => Box::pin(command.run(host, &project)).await,
            Command::Restart(command) => command.run(host, &project).await,
        }
    }
}
