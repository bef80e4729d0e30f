//! `swarmctl compose`: runs compose files as containers of this node. It needs no swarm.

mod application;
mod build;
mod change;
mod config;
mod contents;
mod cp;
mod dependency;
mod down;
mod exec;
mod existing;
pub mod files;
mod follow;
mod foreground;
mod hooks;
mod images;
mod init_container;
mod interrupts;
mod labels;
mod lifecycle;
mod logs;
mod ls;
mod network;
mod plan;
mod port;
mod project;
mod ps;
mod registry;
mod remote;
mod restart;
mod run;
mod top;
mod undo;
mod up;
mod version;
mod volumes;
mod watch;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

use project::ProjectFlags;

/// Run the application of a compose file on this machine, in a swarm or not
#[derive(Args, Debug)]
pub struct Compose {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(subcommand)]
    command: Command,
}

// Commands with many flags are boxed to keep the enum small.
#[derive(Debug, Subcommand)]
enum Command {
    Up(Box<up::Up>),
    Watch(watch::Watch),
    Build(Box<build::Build>),
    Down(down::Down),
    Ps(Box<ps::Ps>),
    Logs(Box<logs::Logs>),
    Exec(Box<exec::Exec>),
    Run(Box<run::Run>),
    Restart(restart::Restart),
    Start(lifecycle::Start),
    Stop(lifecycle::Stop),
    Kill(lifecycle::Kill),
    Rm(lifecycle::Rm),
    Pull(registry::Pull),
    Push(registry::Push),
    Config(config::Config),
    Ls(ls::Ls),
    Images(images::Images),
    Port(port::Port),
    Top(top::Top),
    Cp(cp::CopyFiles),
    Version(version::Version),
}

impl Compose {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let project = &self.project;
        // The futures are boxed, because this one would otherwise be as large as the largest.
        match self.command {
            Command::Up(command) => Box::pin(command.run(host, project)).await,
            Command::Watch(command) => Box::pin(command.run(host, project)).await,
            Command::Build(command) => Box::pin(command.run(host, project)).await,
            Command::Down(command) => Box::pin(command.run(host, project)).await,
            Command::Ps(command) => Box::pin(command.run(host, project)).await,
            Command::Logs(command) => Box::pin(command.run(host, project)).await,
            Command::Exec(command) => Box::pin(command.run(host, project)).await,
            Command::Run(command) => Box::pin(command.run(host, project)).await,
            Command::Restart(command) => Box::pin(command.run(host, project)).await,
            Command::Start(command) => Box::pin(command.run(host, project)).await,
            Command::Stop(command) => Box::pin(command.run(host, project)).await,
            Command::Kill(command) => Box::pin(command.run(host, project)).await,
            Command::Rm(command) => Box::pin(command.run(host, project)).await,
            Command::Pull(command) => Box::pin(command.run(host, project)).await,
            Command::Push(command) => Box::pin(command.run(host, project)).await,
            Command::Images(command) => Box::pin(command.run(host, project)).await,
            Command::Port(command) => Box::pin(command.run(host, project)).await,
            Command::Top(command) => Box::pin(command.run(host, project)).await,
            Command::Cp(command) => Box::pin(command.run(host, project)).await,
            Command::Config(command) => command.run(project),
            Command::Ls(command) => Box::pin(command.run(host)).await,
            Command::Version(command) => command.run(),
        }
    }
}
