//! `swarmctl job`: services that run to completion.

pub(crate) mod ls;
mod run;

use clap::Subcommand;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::service_logs;

use crate::commands::service::ps;

/// The subcommands of `swarmctl job`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Fetch the logs of a job
    #[command(after_help = "Examples:
  swarmctl job logs backup
  swarmctl job logs --since 24h --timestamps backup")]
    Logs(service_logs::Logs),
    #[command(alias = "list")]
    Ls(ls::Ls),
    /// List the tasks of one or more jobs
    #[command(after_help = "Examples:
  swarmctl job ps backup
  swarmctl job ps --no-trunc backup migrate")]
    Ps(ps::Ps),
    Run(run::Run),
}
