//! `swarmctl system`: disk space, events and status of a node, and the far end of SSH hosts.

mod df;
mod prune;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::connection::{connect, ssh};
use ctl_client::error::Error;

use crate::commands::events::Events;
use crate::commands::info::Info;

/// The subcommands of `swarmctl system`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Df(df::Df),
    Events(Events),
    Info(Info),
    Prune(prune::Prune),
    #[command(hide = true)]
    DialStdio(DialStdio),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Df(command) => command.run(host).await,
            Self::Events(command) => command.run(host).await,
            Self::Info(command) => command.run(host).await,
            Self::Prune(command) => command.run(host).await,
            Self::DialStdio(command) => command.run(host).await,
        }
    }
}

/// Connect standard input and output to the daemon, for `swarmctl -H ssh://HOST`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl system dial-stdio")]
pub(crate) struct DialStdio {}

impl DialStdio {
    async fn run(self, host: &Host) -> Result<(), Error> {
        match host.daemon()? {
            Some(DaemonAddress::Socket(path)) => {
                ssh::serve_stdio(connect::open_socket(&path).await?).await
            }
            // `None` means that the context connects to remote managers.
            Some(DaemonAddress::Ssh(_)) | None => Err(Error::Usage(
                "the current context is not the daemon on this machine: run `swarmctl context use \
                 default`"
                    .to_owned(),
            )),
        }
    }
}
