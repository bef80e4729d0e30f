//! `swarmctl service history`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::control::list_deployments_request::Of;

use crate::commands::history::HistoryFlags;

/// List the last deployments of a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service history web
  swarmctl service history --diff 3 web

A deployment succeeds when its tasks have run for the time of `--update-monitor`. If another one
begins earlier, RESULT is `replaced` on a terminal, and `unfinished` in a pipe.")]
pub(crate) struct History {
    /// Name, ID or unique ID prefix
    service: String,
    #[command(flatten)]
    flags: HistoryFlags,
}

impl History {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        self.flags.run(&host.connect().await?, Of::Service(self.service)).await
    }
}
